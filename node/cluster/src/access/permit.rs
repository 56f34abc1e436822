//! The proof that a caller may do something. A service takes the resource that it acts on from a [`Permit`], so a
//! protocol can neither skip the authorization nor authorize a different resource.
use std::marker::PhantomData;
use std::ops::Deref;

use model::PartitionIndex;
use model::controller::security::{Operation, Permission};
use model::controller::{Image, Topic};

use crate::PartitionRef;

/// An [`Operation`] as a type, so that a permit to read does not pass for one to write.
pub trait Action: Copy {
    const OPERATION: Operation;
}

macro_rules! actions {
    ($($(#[$doc:meta])* $name:ident = $operation:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug)]
        pub struct $name;

        impl Action for $name {
            const OPERATION: Operation = Operation::$operation;
        }
    )*};
}

actions! {
    Read = Read;
    Write = Write;
    Create = Create;
    Delete = Delete;
    Alter = Alter;
    Describe = Describe;
    DescribeConfigs = DescribeConfigs;
    AlterConfigs = AlterConfigs;
    IdempotentWrite = IdempotentWrite;
    Configure = Configure;
    /// For a command, which says itself what it does.
    Run = All;
}

/// What a permit can be for.
pub trait Guarded {
    /// The permissions that `operation` on this needs, all of them.
    fn permissions<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Permission<'a>>;

    /// Whether a topic in the permissions means the log of that name, if one exists. That log then decides which
    /// virtual host's ACLs apply.
    fn names_log(&self) -> bool {
        true
    }
}

/// Leave to do `A` to this `T`. It holds for one request: whatever lasts longer asks again.
#[derive(Clone, Debug)]
pub struct Permit<A, T> {
    guarded: T,
    action: PhantomData<A>,
}

impl<A, T> Permit<A, T> {
    /// For the node's own work, and for a service that has already authorized the caller. `tests/tidy` forbids this in
    /// the protocol crates.
    pub fn node(guarded: T) -> Self {
        Self { guarded, action: PhantomData }
    }

    pub fn into_inner(self) -> T {
        self.guarded
    }
}

impl<A> Permit<A, &Topic> {
    /// A permit for a topic is one for each of its partitions.
    pub fn partition(&self, index: PartitionIndex) -> Option<Permit<A, PartitionRef>> {
        self.guarded.partition(index).map(|_| Permit::node(PartitionRef { topic: self.guarded.id, index }))
    }
}

impl<A, T> Deref for Permit<A, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guarded
    }
}
