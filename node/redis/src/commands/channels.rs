//! PUBLISH, SUBSCRIBE and their kin, and PUBSUB.
//! Invariant: a subscription's messages follow its confirmation, and none follows the confirmation of its end.
use node_queues::subjects::{ChannelKind, ChannelMessage, Confirmation};
use wire::resp::{Glob, Reply, Verb};

use super::SENT;
use super::keys::glob;
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::words::Words;

fn kind_of(verb: Verb) -> ChannelKind {
    match verb {
        Verb::PSubscribe | Verb::PUnsubscribe => ChannelKind::Pattern,
        Verb::SPublish | Verb::SSubscribe | Verb::SUnsubscribe => ChannelKind::Sharded,
        Verb::PubSubShardChannels | Verb::PubSubShardNumSub => ChannelKind::Sharded,
        _ => ChannelKind::Plain,
    }
}

pub async fn publish(client: &Client, mut words: Words<'_>, verb: Verb) -> Result<Reply> {
    let is_sharded = kind_of(verb) == ChannelKind::Sharded;
    let message = ChannelMessage { channel: words.word()?, is_sharded, payload: words.word()? };
    // As in Redis, a client gets its own message after the reply.
    client.output.buffer.hold_pushes();
    Ok(client.subjects().publish_to_channel(&client.caller(), message).await?.into())
}

pub async fn subscribe(client: &Client, words: Words<'_>, verb: Verb, name: &'static str) -> Result<Reply> {
    client.output.buffer.hold_pushes();
    let confirmations = client.channels.subscribe(&client.caller(), kind_of(verb), words.0).await?;
    confirm(client, name, confirmations).await
}

pub async fn unsubscribe(client: &Client, words: Words<'_>, verb: Verb, name: &'static str) -> Result<Reply> {
    let confirmations = client.channels.unsubscribe(kind_of(verb), words.0).await;
    confirm(client, name, confirmations).await
}

async fn confirm(client: &Client, command: &'static str, confirmations: Vec<Confirmation>) -> Result<Reply> {
    for Confirmation { name, count } in confirmations {
        client.put(Reply::Push(vec![command.into(), name.into(), count.into()])).await;
    }
    Ok(SENT)
}

pub async fn list(client: &Client, words: Words<'_>, verb: Verb) -> Result<Reply> {
    let pattern = match words.0 {
        [] => Glob(b"*"),
        [pattern] => glob(pattern)?,
        _ => {
            let name = if verb == Verb::PubSubChannels { "CHANNELS" } else { "SHARDCHANNELS" };
            let text = format!("unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP.");
            return Err(Failure::err(text));
        }
    };
    Ok(Reply::array(client.subjects().list_channels(&client.caller(), kind_of(verb), pattern).await))
}

pub fn count_subscribers(client: &Client, words: Words<'_>, verb: Verb) -> Result<Reply> {
    let caller = client.caller();
    let mut counts = Vec::new();
    for name in words.0 {
        let count = client.subjects().subscriber_count(&caller, kind_of(verb), name)?;
        counts.extend([Reply::Bulk(name.clone()), count.into()]);
    }
    Ok(Reply::Array(counts))
}
