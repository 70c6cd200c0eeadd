//! Inspects the bytes of a protobuf message before it is decoded: how much memory it will take, and
//! whether the decoder would drop a field.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorProto, FileDescriptorSet};

/// Memory of a nested message, of the handle of a string, and of a number.
const MESSAGE_BYTES: usize = 256;
const HANDLE_BYTES: usize = 32;
const NUMBER_BYTES: usize = 8;
/// No contract nests its messages deeper. prost refuses more than 100 levels.
const MAX_DEPTH: u32 = 16;

/// The messages and methods of a set of `.proto` files.
#[derive(Debug, Default)]
pub struct Schema {
    /// The fields of each message, by their tags.
    messages: Vec<BTreeMap<u32, Field>>,
    /// The positions in `messages`, by the full name of a message and by the path of a method.
    names: BTreeMap<String, usize>,
    /// The paths of the methods that have exactly one reply.
    unary: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug)]
enum Field {
    Message(usize),
    /// It is copied out of the request.
    Text,
    /// It stays a slice of the request.
    Bytes,
    Number,
}

/// A message of a [`Schema`].
#[derive(Clone, Copy, Debug)]
pub struct MessageType {
    schema: &'static Schema,
    position: usize,
}

/// What decoding a message will do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decoding {
    /// The memory that it allocates.
    pub bytes: usize,
    /// The number of the first field, at any depth, that the schema lacks. Decoding drops it.
    pub unknown_field: Option<u32>,
}

impl Schema {
    /// Reads an encoded `FileDescriptorSet`.
    ///
    /// # Panics
    ///
    /// If the bytes are something else. They come from the build.
    #[must_use]
    pub fn new(descriptors: &[u8]) -> Self {
        let files =
            FileDescriptorSet::decode(descriptors).expect("the build wrote descriptors").file;

        let all = all_messages(&files);
        let mut names: BTreeMap<_, _> = all.iter().map(|(name, _)| name.clone()).zip(0..).collect();
        let messages = all.iter().map(|(_, message)| fields_of(message, &names)).collect();

        let mut unary = BTreeSet::new();
        for file in &files {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    if !method.server_streaming() {
                        unary.insert(path.clone());
                    }
                    if let Some(&request) = names.get(method.input_type()) {
                        names.insert(path, request);
                    }
                }
            }
        }
        Self { messages, names, unary }
    }

    /// Whether `path` is a method with exactly one reply.
    #[must_use]
    pub fn has_one_reply(&self, path: &str) -> bool {
        self.unary.contains(path)
    }

    /// A message by its name, such as `.cmq.Envelope`, or the request of a method by its path, such
    /// as `/tercet.queue.v1.Queue/Send`.
    #[must_use]
    pub fn find(&'static self, name: &str) -> Option<MessageType> {
        self.names.get(name).map(|position| MessageType { schema: self, position: *position })
    }
}

/// All messages of the files, including nested ones, with their full names.
fn all_messages(files: &[FileDescriptorProto]) -> Vec<(String, &DescriptorProto)> {
    let mut all = Vec::new();
    for file in files {
        for message in &file.message_type {
            all.push((format!(".{}.{}", file.package(), message.name()), message));
        }
    }

    // The list grows while it is read, so this reaches every depth.
    let mut position = 0;
    while let Some((parent, message)) = all.get(position).cloned() {
        for nested in &message.nested_type {
            all.push((format!("{parent}.{}", nested.name()), nested));
        }
        position += 1;
    }
    all
}

/// The fields of a message by their tags. `names` has the position of each message.
fn fields_of(message: &DescriptorProto, names: &BTreeMap<String, usize>) -> BTreeMap<u32, Field> {
    let fields = message.field.iter().map(|field| {
        let kind = match (field.r#type(), names.get(field.type_name())) {
            (Type::Message, Some(position)) => Field::Message(*position),
            (Type::String, _) => Field::Text,
            (Type::Bytes, _) => Field::Bytes,
            _ => Field::Number,
        };
        (field.number().unsigned_abs(), kind)
    });
    fields.collect()
}

impl MessageType {
    /// Inspects an encoded message. Returns `None` if decoding would allocate more than `limit`.
    #[must_use]
    pub fn inspect(self, bytes: &[u8], limit: usize) -> Option<Decoding> {
        let mut decoding = Decoding::default();
        self.add_fields(bytes, &mut decoding, limit, MAX_DEPTH)?;
        Some(decoding)
    }

    /// Adds the fields of one message to `decoding`. Stops at invalid bytes, as the decoder does.
    /// Returns `None` if the limit of memory or of depth is exceeded.
    fn add_fields(
        self,
        mut bytes: &[u8],
        decoding: &mut Decoding,
        limit: usize,
        depth: u32,
    ) -> Option<()> {
        let fields = self.schema.messages.get(self.position)?;
        while let Ok((tag, wire_type)) = decode_key(&mut bytes) {
            let field = fields.get(&tag);
            if field.is_none() {
                decoding.unknown_field.get_or_insert(tag);
            }

            // Numbers and unknown fields need no look inside.
            let (Some(field), WireType::LengthDelimited) = (field, wire_type) else {
                if skip_field(wire_type, tag, &mut bytes, DecodeContext::default()).is_err() {
                    break;
                }
                let memory = if field.is_some() { NUMBER_BYTES } else { 0 };
                decoding.allocate(memory, limit)?;
                continue;
            };

            let Ok(length) = decode_varint(&mut bytes) else { break };
            let Ok(length) = usize::try_from(length) else { break };
            let Some((value, rest)) = bytes.split_at_checked(length) else { break };
            match *field {
                Field::Message(position) => {
                    decoding.allocate(MESSAGE_BYTES, limit)?;
                    let nested = Self { position, ..self };
                    nested.add_fields(value, decoding, limit, depth.checked_sub(1)?)?;
                }
                Field::Text => decoding.allocate(HANDLE_BYTES + value.len(), limit)?,
                Field::Bytes => decoding.allocate(HANDLE_BYTES, limit)?,
                // A packed list, with at least one byte for each number.
                Field::Number => decoding.allocate(NUMBER_BYTES * value.len(), limit)?,
            }
            bytes = rest;
        }
        Some(())
    }
}

impl Decoding {
    /// Returns `None` if the sum exceeds `limit`.
    fn allocate(&mut self, bytes: usize, limit: usize) -> Option<()> {
        self.bytes += bytes;
        if self.bytes > limit { None } else { Some(()) }
    }
}
