//! Generates the OpenAPI document of the native API from its schemas and their comments.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

use super::dialect::{JSON, JSON_LINES};

const DESCRIPTION: &str = "Every method is a POST with a JSON body. Unknown fields are rejected, \
    and omitted ones have their default. 64-bit integers are strings. With authentication \
    enabled, get a token from POST /v3/auth/authenticate.";
const ERROR: &str = "Error";

/// The named schemas that the document refers to.
#[derive(Default)]
struct Schemas {
    named: BTreeMap<String, Value>,
    /// The messages that occur in a request.
    requested: BTreeSet<String>,
}

/// The OpenAPI 3.1 document for these paths.
pub(super) fn document(methods: &[(String, MethodDescriptor)]) -> Value {
    let mut schemas = Schemas::default();
    schemas.named.insert(ERROR.to_owned(), error());
    for (_, method) in methods {
        schemas.mark_requested(&method.input());
    }
    let paths = methods.iter().map(|(path, method)| {
        let operation = operation(method, &mut schemas);
        (path.clone(), json!({ "post": operation }))
    });
    let paths: Map<String, Value> = paths.collect();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Conclave",
            "version": env!("CARGO_PKG_VERSION"),
            "description": DESCRIPTION,
        },
        "security": [{}, { "token": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas.named,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn operation(method: &MethodDescriptor, schemas: &mut Schemas) -> Value {
    let content = |schema| json!({ JSON: { "schema": schema } });
    let (input, output) = (schemas.of(&method.input()), schemas.of(&method.output()));
    let request = if method.is_client_streaming() {
        "A sequence of these objects."
    } else {
        "The request."
    };
    let (response, output) = if method.is_server_streaming() {
        (
            "One object per line. After a failure, the last one has `error`.",
            json!({ JSON_LINES: { "schema": {
                "type": "object",
                "properties": { "result": output, "error": reference(ERROR) },
            } } }),
        )
    } else {
        ("The response.", content(output))
    };
    let service = method.parent_service();
    json!({
        "operationId": format!("{}{}", service.name(), method.name()),
        "tags": [service.name()],
        "description": comment(&method.parent_file(), method.path()),
        "requestBody": { "description": request, "content": content(input) },
        "responses": {
            "200": { "description": response, "content": output },
            "default": { "description": "An error.", "content": content(reference(ERROR)) },
        },
    })
}

impl Schemas {
    fn mark_requested(&mut self, message: &MessageDescriptor) {
        if self.requested.insert(message.full_name().to_owned()) {
            for field in message.fields() {
                if let Kind::Message(inner) = field.kind() {
                    self.mark_requested(&inner);
                }
            }
        }
    }

    /// Adds a message and those that it contains, and returns a reference to it.
    fn of(&mut self, message: &MessageDescriptor) -> Value {
        let name = message.full_name();
        if !self.named.contains_key(name) {
            // A placeholder ends the recursion, since transactions contain themselves.
            self.named.insert(name.to_owned(), Value::Null);
            let fields = message.fields();
            let fields = fields.map(|field| (field.name().to_owned(), self.field(&field)));
            let mut schema = json!({
                "type": "object",
                "description": comment(&message.parent_file(), message.path()),
                "properties": fields.collect::<Map<_, _>>(),
            });
            // A request may omit any field. A response may gain fields in a later release.
            if self.requested.contains(name) {
                schema["additionalProperties"] = false.into();
            } else {
                schema["required"] = always_present(message).into();
            }
            self.named.insert(name.to_owned(), schema);
        }
        reference(name)
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        let mut schema = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let values = self.kind(&entry.map_entry_value_field().kind());
                json!({ "type": "object", "additionalProperties": values })
            }
            kind if field.is_list() => json!({ "type": "array", "items": self.kind(&kind) }),
            kind => self.kind(&kind),
        };
        let mut text = comment(&field.parent_file(), field.path());
        if let Some(choice) = field.containing_oneof().filter(|it| it.fields().len() > 1) {
            let names: Vec<String> = choice.fields().map(|it| it.name().to_owned()).collect();
            text += &format!(" At most one of: {}.", names.join(", "));
        }
        if !text.is_empty() {
            schema["description"] = text.trim_start().into();
        }
        schema
    }

    fn kind(&mut self, kind: &Kind) -> Value {
        // Requests may also have numbers, but generators make a class of each field with two types.
        let wide =
            |format, pattern| json!({ "type": "string", "format": format, "pattern": pattern });
        match kind {
            Kind::Double | Kind::Float => json!({ "type": "number", "format": "double" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({ "type": "integer", "format": "int32" })
            }
            Kind::Uint32 | Kind::Fixed32 => {
                json!({ "type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX })
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => wide("int64", "^-?[0-9]{1,19}$"),
            Kind::Uint64 | Kind::Fixed64 => wide("uint64", "^[0-9]{1,20}$"),
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => {
                json!({ "type": "string", "format": "byte", "contentEncoding": "base64" })
            }
            Kind::Message(message) => self.of(message),
            Kind::Enum(values) => {
                let names: Vec<String> = values.values().map(|it| it.name().to_owned()).collect();
                json!({ "type": "string", "enum": names })
            }
        }
    }
}

/// The names of the fields that are printed even if they have their default.
fn always_present(message: &MessageDescriptor) -> Vec<String> {
    let fields = message.fields().filter(|field| !field.supports_presence());
    fields.map(|field| field.name().to_owned()).collect()
}

fn error() -> Value {
    json!({
        "type": "object",
        "required": ["code", "reason", "message", "may_have_applied", "metadata"],
        "properties": {
            "code": { "type": "integer", "description": "The gRPC code." },
            "reason": { "type": "string", "description": "Stable, such as LOCK_HELD." },
            "message": { "type": "string", "description": "For people; it may change." },
            "may_have_applied": {
                "type": "boolean",
                "description": "Whether the request may have taken effect, or still may.",
            },
            "metadata": { "type": "object", "additionalProperties": { "type": "string" } },
        },
    })
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// The comment above the item at this path of a schema file, on one line.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let info = file.file_descriptor_proto().source_code_info.iter();
    let location = info.flat_map(|it| &it.location).find(|it| it.path == path);
    let text = location.map_or("", |it| it.leading_comments());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
