//! The OpenAPI description of the HTTP API, generated from the descriptors of the `.proto` files. Pure.

use prost_reflect::prost_types::source_code_info::Location;
use prost_reflect::{FileDescriptor, Kind, MessageDescriptor, ServiceDescriptor};
use serde_json::{Map, Value, json};
use tresor_vocabulary::values::{FailureCause, FailureKind};

use crate::json::PREFIX;

fn location<'f>(file: &'f FileDescriptor, path: &[i32]) -> Option<&'f Location> {
    let locations = &file.file_descriptor_proto().source_code_info.as_ref()?.location;
    locations.iter().find(|location| location.path == path)
}

fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let text = location(file, path).map(Location::leading_comments);
    Vec::from_iter(text.unwrap_or_default().split_whitespace()).join(" ")
}

/// The group that begins with this method. A comment `// group: Vaults` stands above it, apart from its description.
fn group(file: &FileDescriptor, path: &[i32]) -> Option<String> {
    let mut comments = location(file, path)?.leading_detached_comments.iter();
    comments.find_map(|text| Some(text.trim().strip_prefix("group: ")?.to_owned()))
}

/// Appends a field's values to its description, unless that explains each of them already.
fn with_values(description: &str, words: &[&str]) -> String {
    let quoted = Vec::from_iter(words.iter().map(|word| format!("{word:?}")));
    match quoted.iter().all(|word| description.contains(word)) {
        true => description.to_owned(),
        false => format!("{description} Values: {}.", quoted.join(", "))
            .trim()
            .to_owned(),
    }
}

fn schema(kind: &Kind, schemas: &mut Map<String, Value>) -> Value {
    match kind {
        Kind::Message(message) => reference(message, schemas),
        Kind::Enum(values) => {
            json!({"type": "string", "enum": Vec::from_iter(values.values().map(|value| value.name().to_owned()))})
        }
        Kind::Bool => json!({"type": "boolean"}),
        Kind::String => json!({"type": "string"}),
        Kind::Bytes => json!({"type": "string", "format": "byte"}),
        Kind::Double | Kind::Float => json!({"type": "number"}),
        Kind::Uint32 | Kind::Uint64 | Kind::Fixed32 | Kind::Fixed64 => {
            json!({"type": "integer", "format": "int64", "minimum": 0})
        }
        _ => json!({"type": "integer", "format": "int64"}),
    }
}

/// Adds the message to `schemas`, with all that it contains.
fn reference(message: &MessageDescriptor, schemas: &mut Map<String, Value>) -> Value {
    let name = message.name();
    if !schemas.contains_key(name) {
        // A message may contain itself.
        schemas.insert(name.into(), Value::Null);
        let (file, mut properties) = (message.parent_file(), Map::new());
        for field in message.fields() {
            let mut value = match field.kind() {
                Kind::Message(entry) if field.is_map() => {
                    json!({"type": "object", "additionalProperties": schema(&entry.map_entry_value_field().kind(), schemas)})
                }
                kind if field.is_list() => json!({"type": "array", "items": schema(&kind, schemas)}),
                kind => schema(&kind, schemas),
            };
            let mut text = comment(&file, field.path());
            if let Some(words) = tresor_proto::values::words_of(field.full_name()) {
                // With `enum`, a generated client would fail on a value that a later version adds.
                value["x-extensible-enum"] = words.clone().into();
                text = with_values(&text, &words);
            }
            // OpenAPI 3.0 allows nothing beside a reference.
            if !text.is_empty() && value.get("$ref").is_none() {
                value["description"] = text.into();
            }
            properties.insert(field.name().into(), value);
        }
        schemas[name] =
            json!({"type": "object", "description": comment(&file, message.path()), "properties": properties});
    }
    json!({"$ref": format!("#/components/schemas/{name}")})
}

pub(crate) fn describe(admin: &ServiceDescriptor) -> Value {
    let (file, mut paths, mut schemas) = (admin.parent_file(), Map::new(), Map::new());
    let mut groups = Vec::new();
    for method in admin.methods() {
        groups.extend(group(&file, method.path()));
        let kind = if method.is_server_streaming() {
            "application/x-ndjson"
        } else {
            "application/json"
        };
        let operation = json!({
            "operationId": method.name(),
            // Generators name a module after the first tag. Released descriptions had none, which counts as `default`.
            "tags": ["default", groups.last()],
            "description": comment(&file, method.path()),
            "requestBody": {"required": true, "content": {"application/json": {"schema": reference(&method.input(), &mut schemas)}}},
            "responses": {
                "200": {"description": "The result.", "content": {kind: {"schema": reference(&method.output(), &mut schemas)}}},
                "default": {"description": "A refusal.", "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Refused"}}}},
            },
        });
        paths.insert(format!("{PREFIX}{}", method.name()), json!({"post": operation}));
    }
    let mut error = Map::new();
    for name in ["kind", "field", "message", "hint", "cause"] {
        error.insert(name.into(), json!({"type": "string"}));
    }
    error["kind"]["x-extensible-enum"] = FailureKind::ALL.map(FailureKind::word).as_slice().into();
    error["cause"]["x-extensible-enum"] = [FailureCause::NeedsApproval.word()].as_slice().into();
    schemas.insert(
        "Refused".into(),
        json!({"type": "object", "properties": {"error": {"type": "object", "properties": error}}}),
    );
    json!({
        "openapi": "3.0.3",
        "info": {"title": "Tresor", "version": env!("CARGO_PKG_VERSION")},
        "security": [{"token": []}],
        "tags": Vec::from_iter(groups.iter().map(|name| json!({"name": name}))),
        "paths": paths,
        "components": {"schemas": schemas, "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_method_has_its_comment_and_its_messages() {
        let all: serde_json::Value = serde_json::from_str(&crate::json::OPENAPI).expect("it is JSON");
        let paths = all["paths"].as_object().expect("it has paths");
        assert!(paths.len() > 100);
        for (path, method) in paths {
            assert_ne!(method["post"]["description"], "", "{path}");
        }
        let schemas = &all["components"]["schemas"];
        assert_eq!(
            schemas["ItemSpec"]["properties"]["labels"]["additionalProperties"]["type"],
            "string"
        );
        assert_eq!(
            schemas["UpdateItemRequest"]["properties"]["update_mask"]["type"],
            "array"
        );
    }

    #[test]
    fn every_method_has_a_group_and_closed_sets_list_their_values_but_stay_open() {
        let all: serde_json::Value = serde_json::from_str(&crate::json::OPENAPI).expect("it is JSON");
        let paths = all["paths"].as_object().expect("it has paths");
        for (path, method) in paths {
            assert_eq!(method["post"]["tags"][0], "default", "{path}");
            assert!(method["post"]["tags"][1].is_string(), "{path}");
        }
        let group = |name: &str| &paths[&format!("{}{name}", super::PREFIX)]["post"]["tags"][1];
        assert_eq!(
            [group("WhoAmI"), group("GetJob"), group("RetryJob")],
            ["Sign-in", "Jobs", "Jobs"]
        );

        let schemas = &all["components"]["schemas"];
        let state = &schemas["Vault"]["properties"]["state"];
        assert_eq!(state["x-extensible-enum"][2], "standby");
        assert!(state.get("enum").is_none());
        let kind = &schemas["ListJobsRequest"]["properties"]["kind"]["description"];
        assert!(
            kind.as_str()
                .is_some_and(|text| text.ends_with(r#""recovery", "locks", "backup copy", "move"."#)),
            "{kind}"
        );
    }

    #[test]
    fn a_comment_that_lists_values_lists_them_all() {
        let pool = prost_reflect::DescriptorPool::decode(tresor_proto::v1::DESCRIPTORS).expect("they are ours");
        for message in pool.all_messages() {
            for field in message.fields() {
                let words = tresor_proto::values::words_of(field.full_name()).unwrap_or_default();
                let text = super::comment(&message.parent_file(), field.path());
                let (named, missing): (Vec<&str>, Vec<&str>) =
                    words.iter().partition(|word| text.contains(&format!("{word:?}")));
                assert!(
                    named.len() < 2 || missing.is_empty(),
                    "{} lacks {missing:?}",
                    field.full_name()
                );
            }
        }
    }
}
