//! The descriptor set holds every contract, and every part of a contract is documented.

use prost_types::FileDescriptorProto;
use prost_types::source_code_info::Location;

fn files() -> Vec<FileDescriptorProto> {
    tercet_tests::repository::contracts()
}

#[test]
fn descriptor_set_holds_every_service() {
    let services: Vec<String> = files()
        .iter()
        .flat_map(|file| {
            file.service.iter().map(|service| format!("{}.{}", file.package(), service.name()))
        })
        .collect();
    let expected = [
        "tercet.queue.v1.Queue",
        "tercet.queue.v1.Topics",
        "tercet.queue.v1.History",
        "tercet.queue.v1.Schedules",
        "tercet.queue.v1.Migrations",
        "tercet.admin.v1.Admin",
        "tercet.admin.v1.Backups",
        "tercet.admin.v1.Keys",
        "tercet.admin.v1.Members",
        "tercet.admin.v1.Quotas",
        "redpacket.ledger.v1.Ledger",
        "redpacket.pay.v1.Merchants",
        "redpacket.pay.v1.Risk",
        "redpacket.admin.v1.Degradation",
        "redpacket.admin.v1.Audits",
    ];
    assert_eq!(services, expected);
}

/// Whether the declaration at `path` has a comment above it.
fn has_comment(file: &FileDescriptorProto, path: &[i32]) -> bool {
    let locations = file.source_code_info.iter().flat_map(|info| &info.location);
    let commented = |location: &Location| !location.leading_comments().trim().is_empty();
    locations.filter(|location| location.path == path).any(commented)
}

/// The paths of all declarations in a file. A path consists of field numbers of descriptor.proto
/// and indexes. The entries of maps are left out, because the compiler generates them and they have
/// no location in the file.
fn declarations(file: &FileDescriptorProto) -> Vec<Vec<i32>> {
    const MESSAGES: i32 = 4;
    const ENUMS: i32 = 5;
    const SERVICES: i32 = 6;
    // The fields of a message, the values of an enum, or the methods of a service.
    const MEMBERS: i32 = 2;
    let paths = |kind: i32, member_counts: Vec<usize>| {
        (0..).zip(member_counts).flat_map(move |(index, count)| {
            let members = (0..).take(count).map(move |member| vec![kind, index, MEMBERS, member]);
            std::iter::once(vec![kind, index]).chain(members)
        })
    };
    paths(MESSAGES, file.message_type.iter().map(|message| message.field.len()).collect())
        .chain(paths(ENUMS, file.enum_type.iter().map(|values| values.value.len()).collect()))
        .chain(paths(SERVICES, file.service.iter().map(|service| service.method.len()).collect()))
        .collect()
}

#[test]
fn every_declaration_has_a_comment() {
    for file in files() {
        let undocumented: Vec<_> =
            declarations(&file).into_iter().filter(|path| !has_comment(&file, path)).collect();
        assert!(undocumented.is_empty(), "{}: no comment at {undocumented:?}", file.name());
    }
}
