//! XDELEX and XACKDEL, and the options that say what a deletion does about the groups: KEEPREF, DELREF and ACKED.
use model::controller::topology::LogOperation;
use model::stream::{DeletePolicy, DeleteResult};
use node_cluster::access::{Delete, Permit, Read};
use node_delivery::{NamedCursor, StreamHandle};
use wire::resp::Reply;

use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::words::Words;

/// Takes the next option if it is a policy, and the command has named none yet.
pub fn take_policy(words: &mut Words<'_>, policy: &mut Option<DeletePolicy>) -> bool {
    const POLICIES: [(&str, DeletePolicy); 3] = [
        ("KEEPREF", DeletePolicy::KeepPending),
        ("DELREF", DeletePolicy::DropPending),
        ("ACKED", DeletePolicy::OnlyAcknowledged),
    ];
    if policy.is_some() {
        return false;
    }
    *policy = POLICIES.into_iter().find(|(name, _)| words.has(name)).map(|(_, named)| named);
    policy.is_some()
}

/// The policy and the ids that follow the key or the group, in any order.
fn parse(mut words: Words<'_>) -> Result<(DeletePolicy, Words<'_>)> {
    let mut policy = None;
    let mut ids = None;
    while !words.is_empty() {
        if words.0.len() > 1 && words.has("IDS") {
            let count = words.count().ok().filter(|count| *count > 0);
            let count = count.ok_or_else(|| Failure::err("Number of IDs must be a positive integer"))?;
            let too_few = || Failure::err("The `numids` parameter must match the number of arguments");
            ids = Some(Words(words.0.split_off(..count).ok_or_else(too_few)?));
        } else if !take_policy(&mut words, &mut policy) {
            return Err(Failure::syntax());
        }
    }
    Ok((policy.unwrap_or_default(), ids.ok_or_else(Failure::syntax)?))
}

fn reply(results: Vec<DeleteResult>) -> Reply {
    Reply::array(results.into_iter().map(|result| match result {
        DeleteResult::NotFound => Reply::Integer(-1),
        DeleteResult::Deleted => Reply::Integer(1),
        DeleteResult::Needed => Reply::Integer(2),
    }))
}

/// The reply without the key or the group. `options` are the words that follow those.
pub fn none_found(options: Words<'_>) -> Result<Reply> {
    let (_, ids) = parse(options)?;
    Ok(reply(vec![DeleteResult::NotFound; ids.0.len()]))
}

pub async fn delete(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let stream = client.stream(Delete, words.name()?)?;
    let (policy, ids) = parse(words)?;
    Ok(reply(client.delivery().streams().remove_with(&stream, &ids.ids()?, policy).await?))
}

/// What XACKDEL may do to its stream and to its group.
pub struct Permits {
    stream: Permit<Delete, StreamHandle>,
    cursor: Permit<Read, NamedCursor>,
}

impl Permits {
    /// Takes the key and the group.
    pub fn of(client: &Client, words: &mut Words<'_>) -> Result<Self> {
        let key = words.name()?;
        // A caller without the permission is rejected whether the key exists or not.
        client.find(Read, key)?;
        let stream = client.stream(Delete, key)?;
        let cursor = client.access().authorize(&client.caller(), Read, stream.cursor(words.name()?))?;
        // The pipeline must know of a rejection before it lets a later change of the transaction run.
        client.delivery().streams().check_kind(&stream, LogOperation::RedisTrim)?;
        Ok(Self { stream, cursor })
    }
}

pub async fn acknowledge_and_delete(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let Permits { stream, cursor } = Permits::of(client, &mut words)?;
    let (policy, ids) = parse(words)?;
    Ok(reply(client.delivery().streams().accept_and_remove(&stream, &cursor, &ids.ids()?, policy).await?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words::split;

    #[test]
    fn the_policy_stands_before_or_behind_the_ids() {
        for (line, policy) in [
            ("IDS 2 1 2", DeletePolicy::KeepPending),
            ("acked ids 2 1 2", DeletePolicy::OnlyAcknowledged),
            ("IDS 2 1 2 DELREF", DeletePolicy::DropPending),
        ] {
            let words = split(line);
            let (parsed, ids) = parse(Words(&words)).unwrap();
            assert_eq!((parsed, ids.0), (policy, &split("1 2")[..]), "{line}");
        }
    }

    #[test]
    fn a_malformed_deletion_is_rejected_in_words() {
        for (line, words) in [
            ("IDS 0 1", "positive integer"),
            ("IDS x 1", "positive integer"),
            ("IDS 2 1", "`numids`"),
            ("IDS 1 1 2", "syntax error"),
            ("IDS 1 1 IDS", "syntax error"),
            ("ACKED DELREF IDS 1 1", "syntax error"),
        ] {
            let all = split(line);
            let refused = parse(Words(&all)).map(|(policy, _)| policy);
            assert!(matches!(&refused, Err(Failure::Refused(text)) if text.contains(words)), "{line}: {refused:?}");
        }
    }
}
