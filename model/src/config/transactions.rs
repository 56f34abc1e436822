//! The broker keys that came with transactions, in order of name.
//! Below storage level 5, apply stores them as it stores any unknown name, and only the proposer checks their values.

use super::Kind::{Boolean, Int};
use super::Rule::{Any, Range};
use super::Support::Honoured;
use super::{Key, MAX_I32, key};

pub const LATE_END_GUARD: &str = "transaction.late.end.guard.enable";
pub const TRANSACTIONAL_ID_EXPIRATION: &str = "transactional.id.expiration.ms";

#[rustfmt::skip]
pub(super) const TRANSACTION_KEYS: &[Key] = &[
    key(LATE_END_GUARD, Boolean, "true", Any, Honoured,
        "Whether a producer that uses the older transaction protocol must retry a transaction request that arrives on \
         a new connection. This prevents a delayed EndTxn from ending the next transaction."),
    key(TRANSACTIONAL_ID_EXPIRATION, Int, "604800000", Range(1, MAX_I32), Honoured,
        "How long an unused transactional id is kept, in milliseconds."),
];
