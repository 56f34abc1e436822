//! The pages that only show, by name.

mod browse;
mod cluster;
mod configs;
mod connect;
mod connections;
mod exchanges;
mod findings;
mod groups;
mod nodes;
mod overview;
mod queues;
mod record;
mod topics;
mod vhosts;

use futures::FutureExt;

use super::failure::{Failure, Result};
use super::frame::Page;
use super::request::Request;

pub async fn render(request: &Request) -> Result<Page> {
    let page = match request.page.as_str() {
        "" => overview::page(request).boxed(),
        "topics" => topics::list(request).boxed(),
        "topic" => topics::one(request).boxed(),
        "records" => browse::search(request).boxed(),
        "record" => record::page(request).boxed(),
        "download" => record::download(request).boxed(),
        "groups" => groups::list(request).boxed(),
        "group" => groups::one(request).boxed(),
        "queues" => queues::list(request).boxed(),
        "queue" => queues::one(request).boxed(),
        "rafts" => cluster::rafts(request).boxed(),
        "node" => nodes::one(request).boxed(),
        "connections" => connections::list(request).boxed(),
        "connection" => connections::one(request).boxed(),
        "channels" => connections::channels(request).boxed(),
        "configs" => return configs::page(request),
        "policies" => return Ok(vhosts::policies(request)),
        "vhosts" => return Ok(vhosts::list(request)),
        "tail" => return browse::tail(request),
        "exchange" => return exchanges::one(request),
        "exchanges" => return Ok(exchanges::list(request)),
        "operations" => return Ok(cluster::operations(request)),
        "connect" => return Ok(connect::page(request)),
        other => return Err(Failure::missing("page", other)),
    };
    page.await
}
