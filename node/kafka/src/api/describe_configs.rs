//! DescribeConfigs (32): every key with its value, source and type, so that read-modify-write of configs loses nothing.
use model::config;
use model::controller::image::Configs;
use model::controller::security::Resource;
use model::controller::topology::LogKind;
use model::controller::{ConfigResource, Described, EffectiveConfigs, Image};
use node_cluster::access::DescribeConfigs;
use node_cluster::{ADMIN_ADDRESS_CONFIG, ListenerKind};
use wire::kafka::messages::describe_configs::{
    DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use wire::kafka::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use wire::kafka::{ErrorCode, Str};

use super::configs::{BROKER_LOGGER, resource, statics};
use super::loggers;
use crate::Call;
use crate::errors::KafkaError;

/// What the client wants to see of each key.
#[derive(Clone, Copy)]
struct Detail {
    synonyms: bool,
    documentation: bool,
}

pub(crate) async fn answer(call: Call, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    let image = call.handles().image();
    let statics = statics(&call);
    let detail = Detail { synonyms: request.include_synonyms, documentation: request.include_documentation };
    let describe = |asked: DescribeConfigsResource| {
        let found = match asked.resource_type {
            BROKER_LOGGER => loggers::describe(&call, asked.resource_name.as_str()),
            _ if asks_only_for(&asked, LogKind::CONFIG) => kind(&call, &image, &asked),
            _ if asks_only_for(&asked, ADMIN_ADDRESS_CONFIG) => Ok(admin_address(&call)),
            _ => find(&call, &image, &statics, &asked).map(|described| entries(described, detail)),
        };
        result(asked, found)
    };
    DescribeConfigsResponse { results: request.resources.into_iter().map(describe).collect(), ..Default::default() }
}

fn asks_only_for(asked: &DescribeConfigsResource, name: &str) -> bool {
    matches!(asked.configuration_keys.as_deref(), Some([key]) if key.as_str() == name)
}

fn read_only(name: &'static str, value: Str) -> DescribeConfigsResourceResult {
    let name = Str::from_static(name);
    DescribeConfigsResourceResult { name, value: Some(value), read_only: true, ..Default::default() }
}

/// Needs no permission, as the addresses in Metadata need none.
fn admin_address(call: &Call) -> Vec<DescribeConfigsResourceResult> {
    let handles = call.handles();
    let found = handles.cluster.nodes().address(handles.node_id(), ListenerKind::Admin, call.client.via);
    let address = |(host, port): (String, u16)| {
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    };
    Vec::from_iter(found.map(|found| read_only(ADMIN_ADDRESS_CONFIG, Str::from(address(found)))))
}

/// The kind belongs to a topic's description, so the permission to list the topic is enough. It is never among all
/// configs, which tools copy to other topics.
fn kind(
    call: &Call,
    image: &Image,
    asked: &DescribeConfigsResource,
) -> Result<Vec<DescribeConfigsResourceResult>, KafkaError> {
    let named = resource(asked.resource_type, asked.resource_name.as_str())?;
    let ConfigResource::Topic(name) = named else { return Ok(Vec::new()) };
    // A list asks for all topics, and the mode `watch` must not take each for a permission that its user needs.
    if !call.may_describe(Resource::topic(&name)) {
        return Err(ErrorCode::TopicAuthorizationFailed.into());
    }
    let topic = image.topic(&name).ok_or_else(|| unknown_topic(&name))?;
    Ok(vec![read_only(LogKind::CONFIG, Str::from_static(image.kind_of(topic).key()))])
}

fn find<'a>(
    call: &Call,
    image: &'a Image,
    statics: &Configs,
    asked: &DescribeConfigsResource,
) -> Result<Vec<Described<'a>>, KafkaError> {
    let handles = call.handles();
    let this = handles.node_id();
    match call.authorize(DescribeConfigs, resource(asked.resource_type, asked.resource_name.as_str())?)?.into_inner() {
        ConfigResource::Topic(name) => match image.topic(&name) {
            Some(topic) => Ok(image.configs().describe_topic(topic, Some(this), statics)),
            None => Err(unknown_topic(&name)),
        },
        named @ (ConfigResource::Group(_) | ConfigResource::ClientMetrics(_)) => {
            Ok(image.configs().describe_named(&named, Some(this)))
        }
        ConfigResource::Cluster => Ok(image.configs().describe_broker(None, &Configs::new())),
        ConfigResource::Node(id) if id == this => {
            let reauth = EffectiveConfigs::describe_reauth(handles.access.settings().login_lifetime.as_millis());
            let mut described = image.configs().describe_broker(Some(id), statics);
            described.retain(|key| key.name != reauth.name);
            Ok([described, image.configs().describe_hours(id), vec![reauth]].concat())
        }
        ConfigResource::Node(id) => {
            let words = format!("Unexpected broker id, expected {this} or empty string, but received {id}");
            Err(KafkaError::new(ErrorCode::InvalidRequest, words))
        }
    }
}

fn unknown_topic(name: &str) -> KafkaError {
    match model::controller::topics::check_topic_name(name) {
        Ok(()) => KafkaError::new(ErrorCode::UnknownTopicOrPartition, format!("The topic '{name}' does not exist.")),
        Err(error) => KafkaError::new(ErrorCode::InvalidTopic, error.message),
    }
}

fn result(
    asked: DescribeConfigsResource,
    found: Result<Vec<DescribeConfigsResourceResult>, KafkaError>,
) -> DescribeConfigsResult {
    let mut result = DescribeConfigsResult {
        resource_type: asked.resource_type,
        resource_name: asked.resource_name,
        ..Default::default()
    };
    match found {
        Ok(entries) => {
            let keys = asked.configuration_keys.unwrap_or_default();
            // A key with two names is called as the client calls it.
            let wanted = |entry: DescribeConfigsResourceResult| {
                let name = keys.iter().find(|key| config::kafka_name(key.as_str()) == entry.name.as_str())?.clone();
                Some(DescribeConfigsResourceResult { name, ..entry })
            };
            result.configs = if keys.is_empty() { entries } else { entries.into_iter().filter_map(wanted).collect() };
        }
        Err(rejection) => {
            result.error_code = rejection.code.code();
            result.error_message = rejection.text();
        }
    }
    result
}

fn entries(described: Vec<Described<'_>>, detail: Detail) -> Vec<DescribeConfigsResourceResult> {
    described.into_iter().map(|described| entry(described, detail)).collect()
}

fn entry(described: Described<'_>, detail: Detail) -> DescribeConfigsResourceResult {
    let key = described.key;
    let synonym = |synonym: model::controller::Synonym<'_>| DescribeConfigsSynonym {
        name: config::kafka_name(synonym.name).to_owned().into(),
        value: synonym.value.map(Str::from),
        source: synonym.source as i8,
        ..Default::default()
    };
    DescribeConfigsResourceResult {
        name: config::kafka_name(described.name).to_owned().into(),
        value: described.value.map(Str::from),
        read_only: key.is_read_only(),
        config_source: described.source as i8,
        is_sensitive: key.is_sensitive(),
        synonyms: if detail.synonyms { described.synonyms.into_iter().map(synonym).collect() } else { Vec::new() },
        config_type: key.kind.kafka(),
        documentation: detail.documentation.then(|| key.documentation().into()),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::controller::Topic;

    const PLAIN: Detail = Detail { synonyms: false, documentation: false };

    fn asked(keys: Option<&[&'static str]>) -> DescribeConfigsResource {
        let configuration_keys = keys.map(|keys| keys.iter().map(|key| Str::from_static(key)).collect());
        DescribeConfigsResource { resource_type: 2, configuration_keys, ..Default::default() }
    }

    fn described() -> Vec<Described<'static>> {
        let configs = Configs::from([("max.message.bytes".to_owned(), "77".to_owned())]);
        let topic = Topic { id: model::TopicId([1; 16]), name: "t".into(), configs, partitions: Vec::new() };
        Image::default().configs().describe_topic(&topic, None, &Configs::new())
    }

    #[test]
    fn all_keys_come_unless_some_are_named() {
        let all = result(asked(None), Ok(entries(described(), PLAIN))).configs.len();
        assert_eq!(all, described().len());
        assert_eq!(result(asked(Some(&[])), Ok(entries(described(), PLAIN))).configs.len(), all);
        let one = result(asked(Some(&["retention.ms", "no.such.key"])), Ok(entries(described(), PLAIN))).configs;
        assert_eq!(one.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(), ["retention.ms"]);
    }

    #[test]
    fn a_key_is_called_by_kafkas_name_or_as_the_client_does() {
        let names = |keys: Option<&[&'static str]>| {
            let image = Image::default();
            let described = image.configs().describe_broker(None, &Configs::new());
            let configs = result(asked(keys), Ok(entries(described, PLAIN))).configs.into_iter();
            configs.map(|entry| entry.name.to_string()).filter(|name| name.contains("metadata.max")).collect::<Vec<_>>()
        };
        assert_eq!(names(None), ["offset.metadata.max.bytes"]);
        for name in ["offset.metadata.max.bytes", "offsets.metadata.max.bytes"] {
            assert_eq!(names(Some(&[name])), [name]);
        }
    }

    #[test]
    fn a_value_says_where_it_comes_from() {
        let detail = Detail { synonyms: true, documentation: true };
        let configs = result(asked(Some(&["max.message.bytes"])), Ok(entries(described(), detail))).configs;
        let [entry] = configs.as_slice() else { panic!("one key") };
        assert_eq!(entry.value.as_ref().map(Str::as_str), Some("77"));
        assert_eq!((entry.config_source, entry.config_type), (1, 3));
        let synonyms: Vec<_> = entry.synonyms.iter().map(|s| (s.name.as_str(), s.source)).collect();
        assert_eq!(synonyms, [("max.message.bytes", 1), ("message.max.bytes", 5)]);
        assert!(entry.documentation.is_some());
    }
}
