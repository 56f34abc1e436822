//! Stands in for TLS in a build without it, such as the simulation. Everything fails, so nothing goes unencrypted.

use std::io;

use model::controller::security::Authority;

use super::{Binding, Error, Identity, Pem, Side};
use crate::platform::Stream;

#[derive(Clone)]
pub struct Server(());

impl Server {
    pub fn new(_: &Identity, _client_ca: Option<&Pem>) -> Result<Self, Error> {
        Err(Error::NotBuilt)
    }

    pub async fn accept(&self, _: Stream) -> io::Result<(Stream, Option<Vec<u8>>)> {
        Err(io::Error::other(Error::NotBuilt))
    }
}

#[derive(Clone)]
pub struct Client(());

impl Client {
    pub fn new(_ca: &Pem, _: Option<&Identity>) -> Result<Self, Error> {
        Err(Error::NotBuilt)
    }

    pub async fn connect(&self, _: Stream, _address: &str) -> io::Result<Stream> {
        Err(io::Error::other(Error::NotBuilt))
    }
}

pub async fn between_nodes(_: Stream, _: Side) -> io::Result<(Stream, Binding)> {
    Err(io::Error::other(Error::NotBuilt))
}

pub fn ca_warnings(_ca: &Pem) -> Vec<String> {
    Vec::new()
}

pub(super) fn public_key(_: &Pem) -> Result<Vec<u8>, Error> {
    Err(Error::NotBuilt)
}

pub fn new_authority(_name: String, _valid_ms: std::ops::Range<i64>) -> Result<Authority, Error> {
    Err(Error::NotBuilt)
}

pub fn issue(_: &Authority, _names: &[String], _valid_ms: std::ops::Range<i64>) -> Result<Identity, Error> {
    Err(Error::NotBuilt)
}
