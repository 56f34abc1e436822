//! A client of `/v1` that checks every response against the node's OpenAPI document.
use std::net::SocketAddr;
use std::time::Duration;

use node::Node;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::cluster::admin::{check, fetch, send};
use crate::cluster::world::WAIT_TIMEOUT;

pub struct V1 {
    admin: SocketAddr,
    document: Value,
}

impl V1 {
    pub async fn of(node: &Node) -> Self {
        let admin = node.addresses().admin;
        Self { admin, document: serde_json::from_str(&fetch(admin, "/v1/openapi.json").await.2).unwrap() }
    }

    /// Sends a request such as `GET /v1/logs?topic=t` once.
    pub async fn call(&self, request: &str, body: &Value) -> (u16, Value) {
        let (method, page) = request.split_once(' ').unwrap();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, media, text) = send(self.admin, method, page, &body).await;
        let value: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{request}: {error}: {text}"));

        let mut paths = self.document["paths"].as_object().unwrap().iter();
        let (_, methods) = paths.find(|(template, _)| fits(template, page)).expect("a documented path");
        let responses = &methods[method.to_lowercase()]["responses"];
        let described = responses.get(status.to_string()).unwrap_or(&responses["default"]);
        let schema = &described["content"][&media]["schema"];
        assert!(schema.is_object(), "{request}: {status} {media} is not described");
        check(&self.document, schema, &value, request).unwrap();
        (status, value)
    }

    /// The response, which must have `status`. A 503 is repeated, since a new leader needs a moment.
    pub async fn expect(&self, status: u16, request: &str, body: &Value) -> Value {
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            let (found, value) = self.call(request, body).await;
            if found == status {
                return value;
            }
            assert!(found == 503 && Instant::now() < until, "{request} {body}: {found} {value}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn get(&self, page: &str) -> Value {
        self.expect(200, &format!("GET {page}"), &Value::Null).await
    }

    /// The first version of a page that `holds`.
    pub async fn until(&self, page: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            let value = self.get(page).await;
            if holds(&value) {
                return value;
            }
            assert!(Instant::now() < until, "{page}: {value}");
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Checks that a request fails with `status`, and that the problem's detail contains `text`.
    pub async fn rejects(&self, status: u16, request: &str, body: &Value, text: &str) {
        let problem = self.expect(status, request, body).await;
        assert!(problem["detail"].as_str().unwrap().contains(text), "{request} {body}: {problem}");
    }
}

fn fits(template: &str, page: &str) -> bool {
    let segments: Vec<&str> = page.split('?').next().unwrap().split('/').collect();
    template.split('/').count() == segments.len()
        && template.split('/').zip(segments).all(|(wanted, segment)| wanted == segment || wanted.starts_with('{'))
}

/// One field of each row.
pub fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row.pointer(field).cloned().unwrap_or_default()).collect()
}
