//! How a connection begins: protocol header, start, login, tune, open. Owns the limits that are negotiated.
//! Invariant: nothing of the cluster is touched before the client has logged in.

use std::collections::BTreeMap;
use std::time::Duration;

use model::controller::security::Resource;
use node_cluster::RegisteredConnection;
use node_cluster::access::{AccessError, Caller, Read};
use node_queues::RABBITMQ_VERSION;
use tokio::io::AsyncRead;
use wire::amqp::method::{Method, connection};
use wire::amqp::{Frame, Kind, Table, TableBuilder, Value, frame};

use super::end::End;
use super::failure::{Failure, failure};
use super::input::{self, Input};
use super::output::Output;
use super::{Shared, login};

/// Channels of a connection.
const CHANNEL_MAX: u16 = 2047;
/// Bytes of a frame.
const FRAME_MAX: u32 = 131_072;
/// Seconds.
const HEARTBEAT: u16 = 60;
/// Characters that are kept of each client property.
const DESCRIPTION_MAX: usize = 128;
/// Class and method of connection.open.
const OPEN: (u16, u16) = (connection::CLASS, 40);
/// What this server can do beside the standard.
const CAPABILITIES: [&str; 9] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

pub struct Agreed {
    pub caller: Caller,
    pub vhost: String,
    pub channel_max: u16,
    /// The client has the capability `consumer_cancel_notify`.
    pub cancels_notified: bool,
    /// The client has the capability `connection.blocked`.
    pub blocks_notified: bool,
    /// The client has the capability `flotilla.nack_full`.
    pub is_library: bool,
    pub enforces_frame_max: bool,
}

pub struct Handshake<'a, R> {
    pub input: &'a mut Input<R>,
    pub output: &'a Output,
    pub shared: &'a Shared,
    pub caller: &'a Caller,
    pub registered: &'a RegisteredConnection,
    /// False above the connection limit: the client is rejected after login.
    pub has_place: bool,
}

impl<R: AsyncRead + Unpin> Handshake<'_, R> {
    /// From the first byte to open-ok.
    pub async fn run(mut self) -> Result<Agreed, End> {
        if let Err(error) = self.input.protocol_header().await {
            if matches!(error, input::Error::Wire(_)) {
                self.output.put_raw(&frame::PROTOCOL_HEADER);
            }
            return Err(End::Dropped(error.to_string()));
        }
        self.output.put_method(0, start(login::mechanisms(&self.shared.handles.access, self.caller)));
        let connection::Method::StartOk(start_ok) = self.method().await? else { return Err(out_of_order("start-ok")) };
        let caller = log_in(self.shared, self.caller, &start_ok).await?;
        let capable = |name| is_capable(&start_ok.client_properties, name);
        let cancels_notified = capable("consumer_cancel_notify");
        let blocks_notified = capable("connection.blocked");
        let is_library = capable("flotilla.nack_full");
        let enforces_frame_max = enforces_frame_max(&start_ok.client_properties);
        let tune = connection::Tune { channel_max: CHANNEL_MAX, frame_max: FRAME_MAX, heartbeat: HEARTBEAT };
        self.output.put_method(0, tune);
        let connection::Method::TuneOk(tune_ok) = self.method().await? else { return Err(out_of_order("tune-ok")) };
        let channel_max = self.tune(&tune_ok)?;
        let connection::Method::Open(open) = self.method().await? else { return Err(out_of_order("open")) };
        if !self.has_place {
            let max = self.shared.handles.config().limits.connections_max;
            return Err(failure!(
                NotAllowed,
                "this node has no place for another connection: its limit of {max} connections is reached"
            )
            .of(OPEN)
            .into());
        }
        let vhost = open.virtual_host.to_str().unwrap_or_default().to_owned();
        let allowed = self.shared.handles.access.authorize(&caller, Read, Resource::vhost(&vhost));
        allowed.map_err(|forbidden| failure!(NotAllowed, "{forbidden}").of(OPEN))?;
        if !self.shared.handles.queues.topology().has_vhost(&vhost) {
            return Err(failure!(NotAllowed, "vhost {vhost} not found").of(OPEN).into());
        }
        self.registered.set_properties(self_description(&start_ok.client_properties));
        self.registered.note_login(&caller, &vhost).map_err(|reached| failure!(NotAllowed, "{reached}").of(OPEN))?;
        self.output.put_method(0, connection::OpenOk {});
        Ok(Agreed { caller, vhost, channel_max, cancels_notified, blocks_notified, is_library, enforces_frame_max })
    }

    /// The next frame. On a port that accepts tokens, an oversized frame is a failed login, because only
    /// connection.start-ok can be large.
    async fn frame(&mut self) -> Result<Frame, End> {
        let access = &self.shared.handles.access;
        match self.input.frame().await {
            Err(input::Error::Wire(wire::amqp::Error::FrameTooLarge { .. }))
                if access.tokens().has_issuers(self.caller) =>
            {
                access.reject_oversized_login(self.caller).await;
                Err(failure!(AccessRefused, "Login was refused: the token or the client properties are too large.")
                    .into())
            }
            frame => Ok(frame?),
        }
    }

    /// The next method of class connection.
    async fn method(&mut self) -> Result<connection::Method, End> {
        loop {
            let Frame { kind, channel, payload } = self.frame().await?;
            match (kind, channel) {
                (Kind::Heartbeat, _) => continue,
                (Kind::Method, 0) => {}
                _ => return Err(failure!(UnexpectedFrame, "the connection is not open").into()),
            }
            return match Method::decode(payload).map_err(|error| Failure::wire(&error))? {
                Method::Connection(connection::Method::Close(_)) => Err(End::Closed),
                Method::Connection(method) => Ok(method),
                other => {
                    Err(failure!(CommandInvalid, "{} is not allowed before the connection is open", other.name())
                        .into())
                }
            };
        }
    }

    /// Applies the client's limits. Returns the highest channel number.
    fn tune(&mut self, chosen: &connection::TuneOk) -> Result<u16, Failure> {
        let refused = |what, value: u32, max: u32| {
            failure!(NotAllowed, "negotiated {what} = {value} is outside the allowed range (maximum {max})")
        };
        let channel_max = if chosen.channel_max == 0 { CHANNEL_MAX } else { chosen.channel_max };
        if channel_max > CHANNEL_MAX {
            return Err(refused("channel_max", channel_max.into(), CHANNEL_MAX.into()));
        }
        let frame_max = if chosen.frame_max == 0 { FRAME_MAX } else { chosen.frame_max };
        if frame_max > FRAME_MAX || (frame_max as usize) < frame::FRAME_MIN_BYTES {
            return Err(refused("frame_max", frame_max, FRAME_MAX));
        }
        let heartbeat = Duration::from_secs(chosen.heartbeat.into());
        // A client is dead after two silent intervals. Without heartbeats only a socket error shows that.
        let silence_max = if heartbeat.is_zero() { Duration::MAX } else { heartbeat * 2 };
        self.input.tune(frame_max as usize, silence_max);
        self.output.tune(frame_max as usize, heartbeat / 2);
        Ok(channel_max)
    }
}

async fn log_in(shared: &Shared, caller: &Caller, start_ok: &connection::StartOk) -> Result<Caller, End> {
    let mechanism = start_ok.mechanism.escape_ascii().to_string();
    match Box::pin(login::log_in(&shared.handles.access, caller, start_ok)).await {
        Ok(principal) => Ok(caller.as_principal(principal)),
        // Clients retry after this code. They take a rejection, or a silent close at this point, for final.
        Err(unsure @ AccessError::Unsure) => Err(failure!(ConnectionForced, "{unsure}").into()),
        Err(_) if is_capable(&start_ok.client_properties, "authentication_failure_close") => {
            let hint = if mechanism == "EXTERNAL" {
                " The client certificate is missing or does not identify a user."
            } else {
                ""
            };
            Err(failure!(AccessRefused, "Login was refused using authentication mechanism {mechanism}.{hint}").into())
        }
        Err(_) => Err(End::Dropped(format!("authentication failed with mechanism {mechanism}"))),
    }
}

fn out_of_order(expected: &str) -> End {
    failure!(CommandInvalid, "expected connection.{expected}").into()
}

fn start(mechanisms: &'static str) -> connection::Start {
    connection::Start {
        version_major: 0,
        version_minor: 9,
        server_properties: server_properties(),
        mechanisms: mechanisms.into(),
        locales: "en_US".into(),
    }
}

fn server_properties() -> Table {
    let capabilities =
        CAPABILITIES.into_iter().fold(TableBuilder::default(), |table, name| table.put(name, &Value::Bool(true)));
    let properties = TableBuilder::default()
        .put("capabilities", &Value::Table(capabilities.build().unwrap_or_default()))
        .put("product", &Value::text("Flotilla"))
        .put("version", &Value::text(RABBITMQ_VERSION))
        .put("platform", &Value::text("Rust"));
    properties.build().unwrap_or_default()
}

/// The client properties that operators see, shortened.
fn self_description(client_properties: &Table) -> BTreeMap<String, String> {
    let said = |name: &&str| match client_properties.get(name) {
        Some(Value::Str(text)) => {
            let text = String::from_utf8_lossy(&text).chars().take(DESCRIPTION_MAX).collect();
            Some(((*name).to_owned(), text))
        }
        _ => None,
    };
    ["product", "version", "platform", "connection_name"].iter().filter_map(said).collect()
}

/// Whether the client is known to close its connection at a frame above `frame_max`: amqp091-go, the Java client, lapin
/// or rabbitmq-c. RabbitMQ sends such a frame for large properties, and the message then blocks its queue.
fn enforces_frame_max(client_properties: &Table) -> bool {
    let is = |name: &str, text: &str| client_properties.get(name) == Some(Value::text(text));
    // amqp091-go sends only its capabilities if the application sets properties of its own.
    let is_unnamed_go = client_properties.get("product").is_none() && is_capable(client_properties, "basic.nack");
    let is_go = is("platform", "golang") || is_unnamed_go;
    is_go || is("platform", "Java") || is("product", "lapin") || is("product", "rabbitmq-c")
}

fn is_capable(client_properties: &Table, name: &str) -> bool {
    match client_properties.get("capabilities") {
        Some(Value::Table(capabilities)) => capabilities.get(name) == Some(Value::Bool(true)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strict_clients_are_known_by_their_properties() {
        let capabilities = TableBuilder::default().put("basic.nack", &Value::Bool(true)).build().expect("flat");
        let is_strict = |texts: &[(&str, &str)]| {
            let table = TableBuilder::default().put("capabilities", &Value::Table(capabilities.clone()));
            let table = texts.iter().fold(table, |table, (name, text)| table.put(name, &Value::text(text)));
            enforces_frame_max(&table.build().expect("two deep"))
        };
        assert!(is_strict(&[("product", "AMQP 0.9.1 Client"), ("platform", "golang")]));
        assert!(is_strict(&[("connection_name", "billing")]));
        assert!(is_strict(&[("product", "RabbitMQ"), ("platform", "Java")]));
        assert!(is_strict(&[("product", "lapin")]) && is_strict(&[("product", "rabbitmq-c")]));
        assert!(!is_strict(&[("product", "Pika Python Client Library"), ("platform", "Python 3.11.2")]));
    }
}
