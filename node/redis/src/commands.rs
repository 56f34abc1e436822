//! Hands each command to the function that carries it out, and knows its reply when its key or group does not exist.
pub mod append;
mod channels;
mod claims;
mod cluster;
pub mod deletion;
mod expiry;
mod groups;
mod inspect;
mod keys;
mod range;
mod read;
mod server;
mod session;
pub mod strings;
mod table;

use futures::future::{BoxFuture, ready};
use futures::{FutureExt, TryFutureExt};
use node_queues::subjects::ChannelKind;
use wire::resp::{Command, Reply, Verb, shown, slot};

use self::expiry::TimeForm;
use super::client::Client;
use super::failure::{Failure, Result};
use super::words::Words;

/// The result of a command that has sent its reply piece by piece.
pub const SENT: Reply = Reply::Encoded(Vec::new());

type Running<'a> = BoxFuture<'a, Result<Reply>>;

/// The number of `words` fits the table.
pub fn run<'a>(client: &'a Client, command: &Command, words: Words<'a>, may_block: bool) -> Running<'a> {
    run_on_streams(client, command, words, may_block)
        .or_else(|| run_on_keys(client, command, words))
        .or_else(|| run_on_channels(client, command, words))
        .unwrap_or_else(|| match command.verb {
            Verb::Info => server::info(client, words).boxed(),
            Verb::Hello => session::hello(client, words).boxed(),
            Verb::Auth => session::auth(client, words).boxed(),
            _ => ready(run_here(client, command, words)).boxed(),
        })
}

fn run_on_streams<'a>(client: &'a Client, command: &Command, words: Words<'a>, may_block: bool) -> Option<Running<'a>> {
    Some(match command.verb {
        Verb::XAdd => append::add(client, words).boxed(),
        Verb::XTrim => append::trim(client, words).boxed(),
        Verb::XDel => append::delete(client, words).boxed(),
        Verb::XDelEx => deletion::delete(client, words).boxed(),
        Verb::XAckDel => deletion::acknowledge_and_delete(client, words).boxed(),
        Verb::XSetId => append::set_id(client, words).boxed(),
        Verb::XRange | Verb::XRevRange => range::range(client, words, command.verb == Verb::XRevRange).boxed(),
        Verb::XRead | Verb::XReadGroup => read::read(client, words, command.verb, may_block).boxed(),

        Verb::XGroupCreate => groups::create(client, words).boxed(),
        Verb::XGroupSetId => groups::set_id(client, words).boxed(),
        Verb::XGroupDestroy => groups::destroy(client, words).boxed(),
        Verb::XGroupCreateConsumer => groups::create_consumer(client, words).boxed(),
        Verb::XGroupDelConsumer => groups::delete_consumer(client, words).boxed(),
        Verb::XAck => groups::acknowledge(client, words).boxed(),
        Verb::XPending => claims::pending(client, words).boxed(),
        Verb::XClaim => claims::claim(client, words).boxed(),
        Verb::XAutoClaim => claims::auto_claim(client, words).boxed(),

        Verb::XLen => inspect::length(client, words).boxed(),
        Verb::XInfoStream => inspect::stream(client, words).boxed(),
        Verb::XInfoGroups => inspect::groups(client, words).boxed(),
        Verb::XInfoConsumers => inspect::consumers(client, words).boxed(),
        _ => return None,
    })
}

fn run_on_keys<'a>(client: &'a Client, command: &Command, words: Words<'a>) -> Option<Running<'a>> {
    Some(match command.verb {
        verb if strings::is_set(verb) => strings::set(client, words, verb).boxed(),
        Verb::Get => strings::get(client, words).boxed(),
        Verb::GetDel => strings::take(client, words).boxed(),
        Verb::DelEx => strings::delete_if(client, words).boxed(),
        Verb::Expire | Verb::PExpire | Verb::ExpireAt | Verb::PExpireAt => {
            expiry::expire(client, words, TimeForm::of(command.verb), command.name).boxed()
        }
        Verb::Ttl | Verb::PTtl | Verb::ExpireTime | Verb::PExpireTime => {
            expiry::deadline(client, words, TimeForm::of(command.verb)).boxed()
        }
        Verb::Persist => expiry::persist(client, words).boxed(),

        Verb::Exists => keys::exists(client, words).boxed(),
        Verb::Type => keys::type_of(client, words).boxed(),
        Verb::Scan => keys::scan(client, words).boxed(),
        Verb::Keys => keys::matching(client, words).boxed(),
        Verb::DbSize => keys::count(client).map_ok(Reply::from).boxed(),
        Verb::Del | Verb::Unlink => keys::delete(client, words).boxed(),
        Verb::FlushAll | Verb::FlushDb => keys::flush(client, words).boxed(),
        _ => return None,
    })
}

fn run_on_channels<'a>(client: &'a Client, command: &Command, words: Words<'a>) -> Option<Running<'a>> {
    Some(match command.verb {
        Verb::Publish | Verb::SPublish => channels::publish(client, words, command.verb).boxed(),
        Verb::Subscribe | Verb::PSubscribe | Verb::SSubscribe => {
            channels::subscribe(client, words, command.verb, command.name).boxed()
        }
        Verb::Unsubscribe | Verb::PUnsubscribe | Verb::SUnsubscribe => {
            channels::unsubscribe(client, words, command.verb, command.name).boxed()
        }
        Verb::PubSubChannels | Verb::PubSubShardChannels => channels::list(client, words, command.verb).boxed(),
        _ => return None,
    })
}

/// The commands that this node answers by itself.
fn run_here(client: &Client, command: &Command, mut words: Words<'_>) -> Result<Reply> {
    Ok(match command.verb {
        Verb::FunctionFlush => keys::may_flush(client, words).map(|()| Reply::OK)?,

        Verb::PubSubNumSub | Verb::PubSubShardNumSub => channels::count_subscribers(client, words, command.verb)?,
        Verb::PubSubNumPat => client.subjects().channel_count(ChannelKind::Pattern).into(),
        Verb::PubSubHelp => table::help(command),

        Verb::Ping => session::ping(client, words)?,
        Verb::Echo => words.word()?.clone().into(),
        Verb::Select if words.integer()? == 0 => Reply::OK,
        Verb::Select => return Err(Failure::err("DB index is out of range")),
        Verb::Reset => {
            client.reset();
            Reply::Status("RESET")
        }
        Verb::ClientSetName => session::set_name(client, words.word()?).map(|()| Reply::OK)?,
        Verb::ClientGetName => client.registered.name().map(bytes::Bytes::from).into(),
        Verb::ClientId => client.registered.id().into(),
        Verb::ClientSetInfo | Verb::ClientNoEvict | Verb::ClientNoTouch => Reply::OK,
        Verb::Quit | Verb::ReadOnly | Verb::ReadWrite => Reply::OK,
        Verb::Exec | Verb::Discard => return Err(Failure::err(command.name.to_uppercase() + " without MULTI")),

        Verb::ConfigGet => server::config_get(client, words)?,
        Verb::ConfigSet => server::config_set(client, words)?,
        Verb::ConfigResetStat => server::reset_stats(client)?,
        Verb::Command | Verb::CommandInfo => table::info(words),
        Verb::CommandCount => table::names().len().into(),
        Verb::CommandGetKeys => table::keys(words)?,
        Verb::CommandDocs => Reply::Map(Vec::new()),
        Verb::XGroupHelp | Verb::XInfoHelp => table::help(command),

        Verb::ClusterSlots => cluster::slots(client),
        Verb::ClusterShards => cluster::shards(client),
        Verb::ClusterNodes => cluster::nodes(client),
        Verb::ClusterInfo => cluster::info(client),
        Verb::ClusterMyId => cluster::name(client.shared.node_id()).into(),
        Verb::ClusterKeySlot => Reply::Integer(slot(words.word()?).into()),
        _ => return Err(Failure::err(command.name.to_uppercase() + " is not supported")),
    })
}

/// The result of a command that has met `NoKey` or `NoGroup`. Its arguments begin with the key and the group.
pub fn absent(verb: Verb, words: Words<'_>, failure: &Failure) -> Result<Reply> {
    let [key, group] = [0, 1].map(|index| words.0.get(index).map(|word| shown(word)).unwrap_or_default());
    let has_key = *failure == Failure::NoGroup;
    Err(match verb {
        Verb::XLen | Verb::XDel | Verb::XTrim | Verb::XAck => return Ok(Reply::Integer(0)),
        Verb::XGroupDestroy if has_key => return Ok(Reply::Integer(0)),
        Verb::XRange | Verb::XRevRange => return Ok(Reply::ArrayOf(0)),
        Verb::XDelEx => return deletion::none_found(Words(&words.0[1..])),
        Verb::XAckDel => return deletion::none_found(Words(&words.0[2..])),
        Verb::Expire | Verb::PExpire | Verb::ExpireAt | Verb::PExpireAt | Verb::Persist => {
            return Ok(Reply::Integer(0));
        }
        Verb::Ttl | Verb::PTtl | Verb::ExpireTime | Verb::PExpireTime => return Ok(Reply::Integer(-2)),

        Verb::XPending | Verb::XClaim | Verb::XAutoClaim => {
            Failure::Refused(format!("NOGROUP No such key '{key}' or consumer group '{group}'"))
        }
        _ if has_key => Failure::Refused(format!("NOGROUP No such consumer group '{group}' for key name '{key}'")),
        Verb::XGroupCreate
        | Verb::XGroupSetId
        | Verb::XGroupDestroy
        | Verb::XGroupCreateConsumer
        | Verb::XGroupDelConsumer => Failure::err(
            "The XGROUP subcommand requires the key to exist. Use CREATE with MKSTREAM to create an empty stream.",
        ),
        _ => Failure::NoKey,
    })
}
