//! The rules of a RabbitMQ queue with at most one consumer. docs/reference/rabbitmq.md lists the differences.
//! Pure: `differential` runs the same commands on this model and on a broker.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub struct Arguments {
    pub max_length: Option<usize>,
    pub max_bytes: Option<usize>,
    /// The value of `x-overflow`.
    pub overflow: &'static str,
    /// `x-message-ttl` is 0: a message reaches a waiting consumer, or expires.
    pub expires: bool,
    pub max_priority: Option<u8>,
    pub delivery_limit: Option<u32>,
    pub has_dead_letters: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Message {
    pub id: u8,
    pub bytes: usize,
    pub priority: u8,
    /// The property `expiration` is 0.
    pub expires: bool,
    pub failures: u32,
}

/// What a client can see.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Seen {
    Confirmed { id: u8, is_taken: bool },
    Delivered { tag: u64, id: u8, redelivered: bool },
    Got { tag: u64, id: u8, redelivered: bool, left: usize },
    Empty,
    Count(usize),
    Done,
}

#[derive(Default)]
pub struct Queue {
    pub arguments: Arguments,
    ready: Vec<Message>,
    /// By delivery tag, each with whether it takes a place in the consumer's prefetch.
    pub held: BTreeMap<u64, (Message, bool)>,
    last_tag: u64,
    /// The prefetch of the consumer, if there is one.
    pub prefetch: Option<usize>,
    /// Each dead letter's message and reason.
    pub dead: Vec<(u8, String)>,
    /// What the client has yet to see.
    pub seen: Vec<Seen>,
}

impl Queue {
    pub fn new(arguments: Arguments) -> Self {
        Self { arguments, ..Self::default() }
    }

    pub fn publish(&mut self, mut message: Message) {
        message.priority = message.priority.min(self.arguments.max_priority.unwrap_or(0));
        message.expires |= self.arguments.expires;

        self.ready.push(message);
        let is_refused = self.arguments.overflow != "drop-head" && self.is_too_long();
        self.seen.push(Seen::Confirmed { id: message.id, is_taken: !is_refused });
        if !is_refused {
            return self.run();
        }

        self.ready.pop();
        if self.arguments.overflow == "reject-publish-dlx" {
            self.bury(message, "maxlen");
        }
    }

    pub fn get(&mut self, no_ack: bool) {
        let Some(message) = self.take_next() else { return self.seen.push(Seen::Empty) };
        self.last_tag += 1;
        let Message { id, failures, .. } = message;
        self.seen.push(Seen::Got { tag: self.last_tag, id, redelivered: failures > 0, left: self.ready.len() });
        if !no_ack {
            self.held.insert(self.last_tag, (message, false));
        }
    }

    pub fn acknowledge(&mut self, tag: u64) {
        self.held.remove(&tag);
        self.run();
    }

    pub fn reject(&mut self, tag: u64, requeue: bool) {
        let (mut message, _) = self.held.remove(&tag).expect("a held message");
        message.failures += 1;
        if !requeue {
            self.bury(message, "rejected");
        } else if self.arguments.delivery_limit.is_some_and(|limit| message.failures > limit) {
            self.bury(message, "delivery_limit");
        } else if message.expires {
            self.bury(message, "expired");
        } else {
            self.ready.push(message);
        }
        self.run();
    }

    /// Starts a consumer, or with `None` cancels it.
    pub fn consume(&mut self, prefetch: Option<usize>) {
        self.prefetch = prefetch;
        self.held.values_mut().for_each(|(_, takes_place)| *takes_place = false);
        self.seen.push(Seen::Done);
        self.run();
    }

    pub fn count(&mut self) {
        self.seen.push(Seen::Count(self.ready.len()));
    }

    pub fn purge(&mut self) {
        self.count();
        self.ready.clear();
    }

    /// Delivers, then expires, then drops the surplus.
    fn run(&mut self) {
        while self.prefetch > Some(self.held.values().filter(|(_, takes_place)| *takes_place).count())
            && let Some(message) = self.take_next()
        {
            self.last_tag += 1;
            self.seen.push(Seen::Delivered { tag: self.last_tag, id: message.id, redelivered: message.failures > 0 });
            self.held.insert(self.last_tag, (message, true));
        }

        for message in Vec::from_iter(self.ready.extract_if(.., |message| message.expires)) {
            self.bury(message, "expired");
        }

        while self.arguments.overflow == "drop-head" && self.is_too_long() {
            self.ready.sort_by_key(|message| (message.priority, message.id));
            let oldest = self.ready.remove(0);
            self.bury(oldest, "maxlen");
        }
    }

    fn take_next(&mut self) -> Option<Message> {
        self.ready.sort_by_key(|message| (message.priority, std::cmp::Reverse(message.id)));
        self.ready.pop()
    }

    fn is_too_long(&self) -> bool {
        let bytes: usize = self.ready.iter().map(|message| message.bytes).sum();
        let Arguments { max_length, max_bytes, .. } = self.arguments;
        max_length.is_some_and(|max| self.ready.len() > max) || max_bytes.is_some_and(|max| bytes > max)
    }

    fn bury(&mut self, message: Message, reason: &str) {
        if self.arguments.has_dead_letters {
            self.dead.push((message.id, reason.to_owned()));
        }
    }
}
