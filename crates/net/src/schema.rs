//! Estimates the memory of a decoded protobuf message from its bytes, before it is decoded.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};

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
        let mut all: Vec<(String, &DescriptorProto)> = Vec::new();
        for file in &files {
            let name =
                |message: &DescriptorProto| format!(".{}.{}", file.package(), message.name());
            all.extend(file.message_type.iter().map(|message| (name(message), message)));
        }
        let mut position = 0;
        while let Some((parent, message)) = all.get(position).cloned() {
            let nested = message.nested_type.iter();
            all.extend(nested.map(|message| (format!("{parent}.{}", message.name()), message)));
            position += 1;
        }
        let mut names: BTreeMap<_, _> = all.iter().map(|(name, _)| name.clone()).zip(0..).collect();
        let fields = |(_, message): &(String, &DescriptorProto)| {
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
        };
        let messages = all.iter().map(fields).collect();
        let mut unary = BTreeSet::new();
        for (file, service) in
            files.iter().flat_map(|file| std::iter::repeat(file).zip(&file.service))
        {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                unary.extend((!method.server_streaming()).then(|| path.clone()));
                let request = names.get(method.input_type()).copied();
                names.extend(request.map(|request| (path, request)));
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

impl MessageType {
    /// The memory that decoding `bytes` allocates. Returns `None` if that is more than `limit`.
    #[must_use]
    pub fn decoding_bytes(self, bytes: &[u8], limit: usize) -> Option<usize> {
        self.subtract(bytes, limit, MAX_DEPTH).map(|left| limit - left)
    }

    /// Stops at invalid bytes, as the decoder does.
    fn subtract(self, mut bytes: &[u8], mut left: usize, depth: u32) -> Option<usize> {
        let fields = self.schema.messages.get(self.position)?;
        while let Ok((tag, wire_type)) = decode_key(&mut bytes) {
            let field = fields.get(&tag);
            let (Some(field), WireType::LengthDelimited) = (field, wire_type) else {
                if skip_field(wire_type, tag, &mut bytes, DecodeContext::default()).is_err() {
                    break;
                }
                left = left.checked_sub(field.map_or(0, |_| NUMBER_BYTES))?;
                continue;
            };
            let length = decode_varint(&mut bytes).ok().and_then(|length| length.try_into().ok());
            let Some((value, rest)) = length.and_then(|length| bytes.split_at_checked(length))
            else {
                break;
            };
            left = match *field {
                Field::Message(position) => {
                    let (left, depth) = (left.checked_sub(MESSAGE_BYTES)?, depth.checked_sub(1)?);
                    Self { position, ..self }.subtract(value, left, depth)?
                }
                Field::Text => left.checked_sub(HANDLE_BYTES + value.len())?,
                Field::Bytes => left.checked_sub(HANDLE_BYTES)?,
                // A packed list, with at least one byte for each number.
                Field::Number => left.checked_sub(NUMBER_BYTES * value.len())?,
            };
            bytes = rest;
        }
        Some(left)
    }
}
