//! Generates the contracts' code from `tercet/**/*.proto` into `OUT_DIR`, with the descriptor set
//! for reflection.
//!
//! The code is generated in every build, so it cannot differ from the `.proto` files. The compiler
//! is the crate `protox`, so the build needs no `protoc`.

use std::error::Error;
use std::path::PathBuf;

use prost::Message as _;
use prost_types::{FileDescriptorSet, MethodDescriptorProto};

const CONTRACTS: [&str; 10] = [
    "tercet/queue/v1/queue.proto",
    "tercet/queue/v1/topic.proto",
    "tercet/queue/v1/history.proto",
    "tercet/queue/v1/schedule.proto",
    "tercet/queue/v1/migration.proto",
    "tercet/admin/v1/admin.proto",
    "tercet/admin/v1/backup.proto",
    "tercet/admin/v1/keys.proto",
    "tercet/admin/v1/members.proto",
    "tercet/admin/v1/quotas.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=tercet");
    let descriptors = protox::compile(CONTRACTS, ["."])?;

    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out_dir.join("tercet.bin"), descriptors.encode_to_vec())?;
    std::fs::write(out_dir.join("rpcs.rs"), implement_rpcs(&descriptors))?;

    // With `bytes`, message bodies are slices of the receive buffer and need no copy. With
    // `btree_map`, maps are encoded in a deterministic order.
    let generator = tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        // Few messages have these, and they would double the size of each.
        .boxed(".tercet.queue.v1.Message.origin")
        .boxed(".tercet.queue.v1.Message.published")
        .codec_path("crate::codec::ExactCodec");
    generator.compile_fds(descriptors)?;
    Ok(())
}

/// The items of `RequestMessage` for a message with a request id.
const REQUEST_ID_ITEMS: &str = "
    const HAS_REQUEST_ID: bool = true;
    fn request_id(&self) -> Option<RequestId> { self.request.filter(|id| id.session != 0) }
    fn set_request_id(&mut self, id: Option<RequestId>) { self.request = id; }
";

/// Implements the traits of `src/rpc.rs` for the request of each unary method.
fn implement_rpcs(descriptors: &FileDescriptorSet) -> String {
    let mut code = String::new();
    for file in &descriptors.file {
        for service in &file.service {
            for method in &service.method {
                if !method.client_streaming() && !method.server_streaming() {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    code.push_str(&implement_rpc(descriptors, method, &path));
                }
            }
        }
    }
    code
}

fn implement_rpc(
    descriptors: &FileDescriptorSet,
    method: &MethodDescriptorProto,
    path: &str,
) -> String {
    let request = rust_path(method.input_type());
    let reply = rust_path(method.output_type());
    let name = method.input_type().rsplit('.').next().unwrap_or_default();
    let id_items = if has_request_id(descriptors, name) { REQUEST_ID_ITEMS } else { "" };

    format!(
        "impl RequestMessage for {request} {{
            type Reply = {reply};
            const NAME: &'static str = {name:?};
            {id_items}
        }}
        impl Rpc for {request} {{
            const PATH: &'static str = {path:?};
        }}
        "
    )
}

fn has_request_id(descriptors: &FileDescriptorSet, message_name: &str) -> bool {
    let messages = descriptors.file.iter().flat_map(|file| &file.message_type);
    messages
        .filter(|message| message.name() == message_name)
        .flat_map(|message| &message.field)
        .any(|field| field.type_name() == ".tercet.queue.v1.RequestId")
}

/// Turns `.tercet.queue.v1.SendRequest` into `crate::queue::v1::SendRequest`.
fn rust_path(proto_type: &str) -> String {
    proto_type.replacen(".tercet", "crate", 1).replace('.', "::")
}
