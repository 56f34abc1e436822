//! The one table of commands, for dispatch, for COMMAND, and for the errors about names and numbers of arguments.

use bytes::Bytes;

use super::shown;

#[derive(Debug, PartialEq, Eq)]
pub struct Command {
    pub verb: Verb,
    /// In lower case; a subcommand follows a `|`.
    pub name: &'static str,
    /// The number of words, the name included. A negative number is the least.
    pub arity: i64,
    pub keys: Keys,
    pub kind: Kind,
}

/// Which words are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    None,
    /// The first argument.
    One,
    All,
    /// The first half of the words behind STREAMS.
    Streams,
    /// None, but cluster clients choose their node by the first argument, or by all.
    Channel,
    Channels,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Reads keys, and changes nothing.
    Read,
    Write,
    Publish,
    /// Begins or ends subscriptions.
    Subscribe,
    /// Concerns the connection or the server.
    Other,
    /// Like `Other`, and served before a login.
    Login,
}

/// Why words are no command. The texts are those that clients look for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    #[error("unknown command '{name}', with args beginning with: {arguments}")]
    Command { name: String, arguments: String },
    #[error("unknown subcommand '{name}' of {}", .of.to_uppercase())]
    Subcommand { of: &'static str, name: String },
    #[error("wrong number of arguments for '{0}' command")]
    Arity(&'static str),
}

macro_rules! commands {
    ($($verb:ident $name:literal, $arity:literal, $keys:ident, $kind:ident;)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Verb { $($verb),+ }

        /// The frequent commands come first. Subcommands stand together, before a command of their first name alone.
        pub const COMMANDS: &[Command] = &[$(
            Command { verb: Verb::$verb, name: $name, arity: $arity, keys: Keys::$keys, kind: Kind::$kind }
        ),+];
    };
}

commands! {
    XAdd "xadd", -5, One, Write;
    XAck "xack", -4, One, Write;
    XAckDel "xackdel", -6, One, Write;
    XReadGroup "xreadgroup", -7, Streams, Write;
    XRead "xread", -4, Streams, Read;
    XRange "xrange", -4, One, Read;
    XRevRange "xrevrange", -4, One, Read;
    XLen "xlen", 2, One, Read;
    XDel "xdel", -3, One, Write;
    XDelEx "xdelex", -5, One, Write;
    XTrim "xtrim", -4, One, Write;
    XSetId "xsetid", -3, One, Write;
    XPending "xpending", -3, One, Read;
    XClaim "xclaim", -6, One, Write;
    XAutoClaim "xautoclaim", -6, One, Write;
    XGroupCreate "xgroup|create", -5, One, Write;
    XGroupSetId "xgroup|setid", -5, One, Write;
    XGroupDestroy "xgroup|destroy", 4, One, Write;
    XGroupCreateConsumer "xgroup|createconsumer", 5, One, Write;
    XGroupDelConsumer "xgroup|delconsumer", 5, One, Write;
    XGroupHelp "xgroup|help", 2, None, Other;
    XInfoStream "xinfo|stream", -3, One, Read;
    XInfoGroups "xinfo|groups", 3, One, Read;
    XInfoConsumers "xinfo|consumers", 4, One, Read;
    XInfoHelp "xinfo|help", 2, None, Other;

    Publish "publish", 3, None, Publish;
    SPublish "spublish", 3, Channel, Publish;
    Subscribe "subscribe", -2, None, Subscribe;
    PSubscribe "psubscribe", -2, None, Subscribe;
    SSubscribe "ssubscribe", -2, Channels, Subscribe;
    Unsubscribe "unsubscribe", -1, None, Subscribe;
    PUnsubscribe "punsubscribe", -1, None, Subscribe;
    SUnsubscribe "sunsubscribe", -1, Channels, Subscribe;
    PubSubChannels "pubsub|channels", -2, None, Read;
    PubSubShardChannels "pubsub|shardchannels", -2, None, Read;
    PubSubNumSub "pubsub|numsub", -2, None, Read;
    PubSubShardNumSub "pubsub|shardnumsub", -2, None, Read;
    PubSubNumPat "pubsub|numpat", 2, None, Read;
    PubSubHelp "pubsub|help", 2, None, Other;

    Set "set", -3, One, Write;
    SetNx "setnx", 3, One, Write;
    SetEx "setex", 4, One, Write;
    PSetEx "psetex", 4, One, Write;
    Get "get", 2, One, Read;
    GetDel "getdel", 2, One, Write;
    DelEx "delex", -2, One, Write;
    Expire "expire", -3, One, Write;
    PExpire "pexpire", -3, One, Write;
    ExpireAt "expireat", -3, One, Write;
    PExpireAt "pexpireat", -3, One, Write;
    ExpireTime "expiretime", 2, One, Read;
    PExpireTime "pexpiretime", 2, One, Read;

    Multi "multi", 1, None, Other;
    Exec "exec", 1, None, Other;
    Discard "discard", 1, None, Other;
    Watch "watch", -2, All, Other;

    Del "del", -2, All, Write;
    Unlink "unlink", -2, All, Write;
    Exists "exists", -2, All, Read;
    Type "type", 2, One, Read;
    Ttl "ttl", 2, One, Read;
    PTtl "pttl", 2, One, Read;
    Persist "persist", 2, One, Write;
    Scan "scan", -2, None, Read;
    Keys "keys", 2, None, Read;
    DbSize "dbsize", 1, None, Read;
    FlushAll "flushall", -1, None, Write;
    FlushDb "flushdb", -1, None, Write;
    FunctionFlush "function|flush", -2, None, Write;

    Hello "hello", -1, None, Login;
    Auth "auth", -2, None, Login;
    Quit "quit", -1, None, Login;
    Reset "reset", 1, None, Login;
    Ping "ping", -1, None, Other;
    Echo "echo", 2, None, Other;
    Select "select", 2, None, Other;
    ClientSetInfo "client|setinfo", 4, None, Other;
    ClientSetName "client|setname", 3, None, Other;
    ClientGetName "client|getname", 2, None, Other;
    ClientId "client|id", 2, None, Other;
    ClientNoEvict "client|no-evict", 3, None, Other;
    ClientNoTouch "client|no-touch", 3, None, Other;

    Info "info", -1, None, Other;
    ConfigGet "config|get", -3, None, Other;
    ConfigSet "config|set", 4, None, Other;
    ConfigResetStat "config|resetstat", 2, None, Other;
    CommandInfo "command|info", -2, None, Other;
    CommandCount "command|count", 2, None, Other;
    CommandGetKeys "command|getkeys", -3, None, Other;
    CommandDocs "command|docs", -2, None, Other;
    Command "command", -1, None, Other;

    ClusterSlots "cluster|slots", 2, None, Other;
    ClusterShards "cluster|shards", 2, None, Other;
    ClusterNodes "cluster|nodes", 2, None, Other;
    ClusterInfo "cluster|info", 2, None, Other;
    ClusterKeySlot "cluster|keyslot", 3, None, Other;
    ClusterMyId "cluster|myid", 2, None, Other;
    ReadOnly "readonly", 1, None, Other;
    ReadWrite "readwrite", 1, None, Other;
}

impl Command {
    /// The command that the words of a request name, if it takes so many.
    pub fn of(words: &[Bytes]) -> Result<&'static Command, Unknown> {
        let first = words.first().map_or(&[][..], |first| first);
        let mut named = COMMANDS.iter().filter(|command| first.eq_ignore_ascii_case(command.first().as_bytes()));
        let Some(any) = named.clone().next() else {
            let mut arguments: String =
                words.iter().skip(1).take(3).map(|word| ["'", &shown(word), "' "].concat()).collect();
            if ["eval", "evalsha", "script"].iter().any(|lua| first.eq_ignore_ascii_case(lua.as_bytes())) {
                arguments.push_str("(Lua scripts are not supported: to release a lock, use DELEX key IFEQ token)");
            }
            return Err(Unknown::Command { name: shown(first), arguments });
        };

        let found = match (any.second(), words.get(1)) {
            (None, _) => any,
            (Some(_), None) => named.find(|one| one.second().is_none()).ok_or(Unknown::Arity(any.first()))?,
            (Some(_), Some(word)) => named
                .find(|one| one.second().is_some_and(|second| word.eq_ignore_ascii_case(second.as_bytes())))
                .ok_or_else(|| Unknown::Subcommand { of: any.first(), name: shown(word) })?,
        };

        let count = words.len() as u64;
        let fits = count == found.arity.unsigned_abs() || (found.arity < 0 && count > found.arity.unsigned_abs());
        if fits { Ok(found) } else { Err(Unknown::Arity(found.name)) }
    }

    /// The first word of the name.
    #[must_use]
    pub fn first(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(first, _)| first)
    }

    #[must_use]
    pub fn second(&self) -> Option<&'static str> {
        self.name.split_once('|').map(|(_, second)| second)
    }

    /// The index of the first argument.
    #[must_use]
    pub fn name_words(&self) -> usize {
        1 + usize::from(self.second().is_some())
    }

    /// The keys among the words of a request.
    #[must_use]
    pub fn keys_in<'a>(&self, words: &'a [Bytes]) -> &'a [Bytes] {
        let mut rest = words.get(self.name_words()..).unwrap_or_default();
        match self.keys {
            Keys::None | Keys::Channel | Keys::Channels => &[],
            Keys::One => rest.get(..1).unwrap_or_default(),
            Keys::All => rest,
            Keys::Streams => {
                while let [option, after @ ..] = rest {
                    if option.eq_ignore_ascii_case(b"STREAMS") {
                        return &after[..after.len() / 2];
                    }
                    // A group or a consumer may be named "streams".
                    rest = after.get(if option.eq_ignore_ascii_case(b"GROUP") { 2 } else { 0 }..).unwrap_or_default();
                }
                &[]
            }
        }
    }
}
