//! The commands that concern one connection: its version of the protocol, its login and its name.
use node_cluster::CLIENT_NAME_BYTES_MAX;
use node_cluster::access::{AccessError, PasswordSource};
use wire::resp::{Protocol, Reply, Unknown, shown};

use crate::REDIS_VERSION;
use crate::client::Client;
use crate::failure::{Failure, Result, WRONG_LOGIN};
use crate::words::Words;

/// The user of a password that comes without a name.
const DEFAULT_USER: &[u8] = b"default";

pub async fn hello(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let protocol = match words {
        _ if words.is_empty() => client.output.protocol(),
        _ if words.has("2") => Protocol::Resp2,
        _ if words.has("3") => Protocol::Resp3,
        _ => return Err(Failure::Refused("NOPROTO unsupported protocol version".to_owned())),
    };
    let mut login = None;
    let mut name = None;
    while !words.is_empty() {
        if words.has("AUTH") {
            login = Some((words.word()?, words.word()?));
        } else if words.has("SETNAME") {
            name = Some(words.word()?);
        } else {
            return Err(Failure::err(format!("Syntax error in HELLO option '{}'", shown(words.word()?))));
        }
    }

    match login {
        Some((user, password)) => log_in(client, user, password).await?,
        // The client may send AUTH next, so it does not count as served.
        None if !client.is_stranger() => {}
        None => client.admit()?,
    }
    if let Some(name) = name {
        set_name(client, name)?;
    }
    // No message in the new version may come before the reply.
    client.output.buffer.hold_pushes();
    client.output.set_protocol(protocol);
    Ok(Reply::Map(vec![
        ("server", "redis".into()),
        ("version", REDIS_VERSION.into()),
        ("proto", Reply::Integer(protocol as i64)),
        ("id", client.registered.id().into()),
        ("mode", "standalone".into()),
        ("role", "master".into()),
        ("modules", Reply::Array(Vec::new())),
    ]))
}

pub async fn auth(client: &Client, words: Words<'_>) -> Result<Reply> {
    match words.0 {
        [password] => log_in(client, DEFAULT_USER, password).await?,
        [user, password] => log_in(client, user, password).await?,
        _ => return Err(Failure::syntax()),
    }
    Ok(Reply::OK)
}

async fn log_in(client: &Client, user: &[u8], password: &[u8]) -> Result<()> {
    match client.access().log_in(&client.caller(), user, password, PasswordSource::Users).await {
        Ok(principal) => client.log_in(principal)?,
        Err(unsure @ AccessError::Unsure) => return Err(Failure::Unavailable(unsure.to_string())),
        Err(_) => return Err(Failure::Refused(WRONG_LOGIN.to_owned())),
    }
    Ok(())
}

pub fn set_name(client: &Client, name: &[u8]) -> Result<()> {
    if name.len() > CLIENT_NAME_BYTES_MAX || !name.iter().all(u8::is_ascii_graphic) {
        let text = format!(
            "a client name must be at most {CLIENT_NAME_BYTES_MAX} printable ASCII characters, \
             with no spaces or newlines"
        );
        return Err(Failure::err(text));
    }
    client.registered.set_name(&String::from_utf8_lossy(name));
    Ok(())
}

pub fn ping(client: &Client, words: Words<'_>) -> Result<Reply> {
    match words.0 {
        [] | [_] if client.only_listens() => {
            Ok(Reply::array(["pong".into(), words.0.first().cloned().unwrap_or_default()]))
        }
        [] => Ok(Reply::Status("PONG")),
        [text] => Ok(text.clone().into()),
        _ => Err(Failure::err(Unknown::Arity("ping"))),
    }
}
