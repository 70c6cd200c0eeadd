//! Checks that the gRPC example in `docs/quick-start.md` uses only messages, fields and methods
//! that exist.
//!
//! The example runs against `tests/deploy/fake_grpc.py`, which imitates the generated Python
//! modules from a JSON description of the protobuf files (the "contracts"). The page's other
//! example, for the SDK of Tencent's CMQ, runs in the end-to-end tests.

use std::io::Write as _;
use std::process::{Command, Stdio};

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, ServiceDescriptorProto};
use serde_json::{Map, Value, json};
use tercet_tests::repository::{python_program, root};

#[test]
fn grpc_example_matches_the_contracts() {
    let folder = tempfile::tempdir().expect("create a temporary directory");
    let file = folder.path().join("quick_start.py");
    std::fs::write(&file, python_program("docs/quick-start.md", "import grpc"))
        .expect("write the program");
    let mut python = Command::new("python3");
    python.arg(root().join("tests/deploy/fake_grpc.py")).arg(&file);
    let child = python.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.expect("run python3");
    let mut stdin = child.stdin.take().expect("stdin is piped");
    stdin.write_all(contracts().to_string().as_bytes()).expect("write the contracts");
    drop(stdin);
    let output = child.wait_with_output().expect("wait for python3");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).ends_with("acknowledged: [True]\n"));
}

/// All messages and services by full name, each with the Python module that protoc generates for
/// it.
fn contracts() -> Value {
    let files = tercet_tests::repository::contracts();
    let (mut messages, mut services) = (Map::new(), Map::new());
    for file in &files {
        let module = file.name().trim_end_matches(".proto").replace('/', ".");
        let full_name = |name: &str| format!(".{}.{name}", file.package());
        for message in &file.message_type {
            let entry = json!({ "module": format!("{module}_pb2"), "fields": fields(message) });
            messages.insert(full_name(message.name()), entry);
        }
        for service in &file.service {
            let entry =
                json!({ "module": format!("{module}_pb2_grpc"), "calls": method_types(service) });
            services.insert(full_name(service.name()), entry);
        }
    }
    json!({ "messages": messages, "services": services })
}

/// The type of each field, and whether it is repeated.
fn fields(message: &DescriptorProto) -> Map<String, Value> {
    let type_of = |field: &FieldDescriptorProto| match field.r#type() {
        Type::Message => field.type_name().to_owned(),
        Type::String => "text".to_owned(),
        Type::Bytes => "bytes".to_owned(),
        Type::Bool => "bool".to_owned(),
        _ => "number".to_owned(),
    };
    let fields = message.field.iter();
    fields
        .map(|field| {
            (field.name().to_owned(), json!([type_of(field), field.label() == Label::Repeated]))
        })
        .collect()
}

/// The request and response type of each method.
fn method_types(service: &ServiceDescriptorProto) -> Map<String, Value> {
    let methods = service.method.iter();
    methods
        .map(|method| {
            (method.name().to_owned(), json!([method.input_type(), method.output_type()]))
        })
        .collect()
}
