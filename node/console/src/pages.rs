//! The pages that only show, by name, each with what it needs.

mod access;
mod browse;
mod cluster;
mod configs;
mod connect;
mod connections;
mod cursors;
mod exchanges;
mod findings;
mod groups;
mod nodes;
mod overview;
mod queues;
mod record;
mod topics;
mod vhosts;

use std::future::ready;

use futures::FutureExt;
use futures::future::BoxFuture;
use node_core::access::Need;

use super::failure::Result;
use super::frame::Page;
use super::request::Request;

type Render = for<'a> fn(&'a Request) -> BoxFuture<'a, Result<Page>>;

pub struct Listed {
    name: &'static str,
    pub need: Need,
    pub render: Render,
}

const fn page(name: &'static str, need: Need, render: Render) -> Listed {
    Listed { name, need, render }
}

const ALL: &[Listed] = &[
    page("", Need::VIEW, |request| overview::page(request).boxed()),
    page("topics", Need::VIEW, |request| topics::list(request).boxed()),
    page("topic", Need::VIEW, |request| topics::one(request).boxed()),
    page("records", Need::READ_MESSAGES, |request| browse::search(request).boxed()),
    page("record", Need::READ_MESSAGES, |request| record::page(request).boxed()),
    page("download", Need::READ_MESSAGES, |request| record::download(request).boxed()),
    page("groups", Need::VIEW, |request| groups::list(request).boxed()),
    page("group", Need::VIEW, |request| groups::one(request).boxed()),
    page("cursors", Need::VIEW, |request| cursors::list(request).boxed()),
    page("cursor", Need::READ_MESSAGES, |request| cursors::one(request).boxed()),
    page("queues", Need::VIEW, |request| queues::list(request).boxed()),
    page("queue", Need::READ_MESSAGES, |request| queues::one(request).boxed()),
    page("rafts", Need::VIEW, |request| cluster::rafts(request).boxed()),
    page("node", Need::VIEW, |request| nodes::one(request).boxed()),
    page("connections", Need::VIEW, |request| connections::list(request).boxed()),
    page("connection", Need::VIEW, |request| connections::one(request).boxed()),
    page("channels", Need::VIEW, |request| connections::channels(request).boxed()),
    page("configs", Need::VIEW, |request| ready(configs::page(request)).boxed()),
    page("policies", Need::VIEW, |request| ready(Ok(vhosts::policies(request))).boxed()),
    page("vhosts", Need::VIEW, |request| ready(Ok(vhosts::list(request))).boxed()),
    page("tail", Need::READ_MESSAGES, |request| ready(browse::tail(request)).boxed()),
    page("exchange", Need::VIEW, |request| ready(exchanges::one(request)).boxed()),
    page("exchanges", Need::VIEW, |request| ready(Ok(exchanges::list(request))).boxed()),
    page("operations", Need::VIEW, |request| ready(Ok(cluster::operations(request))).boxed()),
    page("access", Need::SEE_SECURITY, |request| access::page(request).boxed()),
    page("connect", Need::VIEW, |request| ready(Ok(connect::page(request))).boxed()),
];

pub fn find(name: &str) -> Option<&'static Listed> {
    ALL.iter().find(|page| page.name == name)
}
