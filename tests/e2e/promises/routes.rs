//! The routes of `/v1` with their request and response fields, read from the OpenAPI document.

use harness::{Cluster, http};
use serde_json::Value;

use crate::Promises;
use crate::observed::admin;

/// Schemas refer to each other; deeper fields are those of a schema that another route shows.
const DEPTH_MAX: usize = 10;

/// Every route: its parameters, the fields of its request (and which may be left out), those of its answer.
pub fn all(cluster: &Cluster) -> Promises {
    let (status, text) = http::ask(admin(cluster), "/v1/openapi.json");
    assert_eq!(status, 200, "{text}");
    let document: Value = serde_json::from_str(&text).expect("JSON");
    let mut found = Promises::new();
    for (path, methods) in document["paths"].as_object().expect("paths by name") {
        for (method, route) in methods.as_object().expect("routes by method") {
            let name = format!("v1 {} {path}", method.to_uppercase());
            let parameters = route["parameters"].as_array().into_iter().flatten();
            found.extend(parameters.map(|one| format!("{name} ?{}", one["name"].as_str().unwrap_or_default())));
            let mut fields = Fields { document: &document, found: &mut found };
            fields.walk(&route["requestBody"]["content"]["application/json"]["schema"], &format!("{name} takes "), 0);
            for (status, answer) in route["responses"].as_object().into_iter().flatten() {
                if status.starts_with('2') {
                    fields.walk(&answer["content"]["application/json"]["schema"], &format!("{name} gives "), 0);
                }
            }
            found.insert(name);
        }
    }
    found
}

struct Fields<'a> {
    document: &'a Value,
    found: &'a mut Promises,
}

impl Fields<'_> {
    fn walk(&mut self, schema: &Value, at: &str, depth: usize) {
        if depth > DEPTH_MAX {
            return;
        }
        if let Some(name) = schema["$ref"].as_str() {
            let referred = &self.document[""];
            let found = self.document.pointer(name.trim_start_matches('#')).unwrap_or(referred);
            return self.walk(found, at, depth + 1);
        }
        for part in ["allOf", "oneOf", "anyOf"].iter().filter_map(|key| schema[*key].as_array()).flatten() {
            self.walk(part, at, depth + 1);
        }
        let values = schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str);
        self.found.extend(values.map(|value| format!("{at}= {value}")));
        self.walk(&schema["items"], &format!("{at}[]"), depth + 1);
        self.walk(&schema["additionalProperties"], &format!("{at}.*"), depth + 1);
        let required = schema["required"].as_array().cloned().unwrap_or_default();
        for (field, inner) in schema["properties"].as_object().into_iter().flatten() {
            let place = format!("{at}.{field}");
            let is_taken_optional = at.contains(" takes ") && !required.contains(&Value::from(field.as_str()));
            self.found.extend(is_taken_optional.then(|| format!("{place} optional")));
            self.found.insert(place.clone());
            self.walk(inner, &place, depth + 1);
        }
    }
}
