//! The OpenAPI description of the HTTP API, generated from the descriptors of the `.proto` files. Pure.

use prost_reflect::{FileDescriptor, Kind, MessageDescriptor, ServiceDescriptor};
use serde_json::{Map, Value, json};

use crate::json::PREFIX;

fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let mut all = file
        .file_descriptor_proto()
        .source_code_info
        .iter()
        .flat_map(|info| &info.location);
    let text = all
        .find(|location| location.path == path)
        .map(|location| location.leading_comments());
    Vec::from_iter(text.unwrap_or_default().split_whitespace()).join(" ")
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
            let text = comment(&file, field.path());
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
    for method in admin.methods() {
        let kind = if method.is_server_streaming() {
            "application/x-ndjson"
        } else {
            "application/json"
        };
        let operation = json!({
            "operationId": method.name(),
            "description": comment(&file, method.path()),
            "requestBody": {"required": true, "content": {"application/json": {"schema": reference(&method.input(), &mut schemas)}}},
            "responses": {
                "200": {"description": "The result.", "content": {kind: {"schema": reference(&method.output(), &mut schemas)}}},
                "default": {"description": "A refusal.", "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Refused"}}}},
            },
        });
        paths.insert(format!("{PREFIX}{}", method.name()), json!({"post": operation}));
    }
    let error =
        Map::from_iter(["kind", "field", "message", "hint"].map(|name| (name.into(), json!({"type": "string"}))));
    schemas.insert(
        "Refused".into(),
        json!({"type": "object", "properties": {"error": {"type": "object", "properties": error}}}),
    );
    json!({
        "openapi": "3.0.3",
        "info": {"title": "Tresor", "version": env!("CARGO_PKG_VERSION")},
        "security": [{"token": []}],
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
}
