//! Calls the admin routes in memory, for the simulation. A request passes the same guard as one from the admin port,
//! and is anonymous. The console is not served.

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::ConnectInfo;
use axum::http::{Request, header};
use node_cluster::access::Caller;
use node_services::handles::NodeHandles;
use tower_service::Service;

use super::listener::Peer;
use super::problem::Problem;
use super::routes;

/// The admin API of one node, without a listener.
pub struct LocalApi {
    routes: Router,
    caller: Caller,
}

impl LocalApi {
    /// `caller` gives the origin of the requests. The guard ignores its principal.
    pub fn new(handles: NodeHandles, caller: Caller) -> Self {
        Self { routes: routes::all(handles, Router::new()), caller }
    }

    /// Returns the body of the response. It must run on the node's runtime.
    ///
    /// # Errors
    /// The request is malformed, or the status of the response is not a success.
    pub async fn request(&self, method: &str, path: &str, json: String) -> Result<Bytes, Problem> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, "application/json")
            .extension(ConnectInfo(Peer::local(self.caller.clone())))
            .body(Body::from(json))
            .map_err(|error| Problem::bad_request(error.to_string()))?;
        let responding = self.routes.clone().call(request);
        let Ok(response) = responding.await;

        let status = response.status();
        let body = to_bytes(response.into_body(), usize::MAX).await;
        let body = body.map_err(|error| Problem::unavailable(error.to_string()))?;
        if status.is_success() {
            return Ok(body);
        }
        Err(serde_json::from_slice(&body).unwrap_or_else(|_| Problem::new(status, String::from_utf8_lossy(&body))))
    }
}
