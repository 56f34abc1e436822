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

use super::frame::Page;
use super::visit::{Failure, Result, Visit};

pub async fn render(visit: &Visit) -> Result<Page> {
    let page = match visit.page.as_str() {
        "" => overview::page(visit).boxed(),
        "topics" => topics::list(visit).boxed(),
        "topic" => topics::one(visit).boxed(),
        "records" => browse::search(visit).boxed(),
        "record" => browse::record(visit).boxed(),
        "groups" => groups::list(visit).boxed(),
        "group" => groups::one(visit).boxed(),
        "queues" => queues::list(visit).boxed(),
        "queue" => queues::one(visit).boxed(),
        "rafts" => cluster::rafts(visit).boxed(),
        "tail" => return browse::tail(visit),
        "exchange" => return exchanges::one(visit),
        "exchanges" => return Ok(exchanges::list(visit)),
        "operations" => return Ok(cluster::operations(visit)),
        "connect" => return Ok(connect::page(visit)),
        other => return Err(Failure::missing("page", other)),
    };
    page.await
}
