//! The pages that only show, by name.

mod browse;
mod cluster;
mod connect;
mod exchanges;
mod groups;
mod overview;
mod queues;
mod topics;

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
        "record" => browse::record(request).boxed(),
        "groups" => groups::list(request).boxed(),
        "group" => groups::one(request).boxed(),
        "queues" => queues::list(request).boxed(),
        "queue" => queues::one(request).boxed(),
        "rafts" => cluster::rafts(request).boxed(),
        "tail" => return browse::tail(request),
        "exchange" => return exchanges::one(request),
        "exchanges" => return Ok(exchanges::list(request)),
        "operations" => return Ok(cluster::operations(request)),
        "connect" => return Ok(connect::page(request)),
        other => return Err(Failure::missing("page", other)),
    };
    page.await
}
