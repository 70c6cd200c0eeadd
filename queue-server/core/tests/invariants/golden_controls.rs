//! Binary formats of limits, options of messages, changes by id and schedules.

use tercet_machine::TimestampMs;
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, Control, DueWork, Header, MessageAction, NewMessage,
    Override, Publication, QueueId, Rate, RedriveFilter, RedriveOptions, Reply, Schedule,
    ScheduleRun, TenantLimits, TopicCommand, TopicId, TransactionPolicy, UniqueMode,
};

use crate::backoff::BACKOFF;
use crate::delivery_limits::{of_tenant, per_second};
use crate::golden::{check, check_kinds, check_newer_rows, hex};
use crate::message_changes::{change, move_to, prepare, remote_address};
use crate::message_options::{with_key, with_mode};
use crate::migrations::{REMOTE, migration_records, start_migration};
use crate::schedules::{put, schedule};
use crate::test_shard::{START, TestShard, in_lane, message};
use crate::topics::{publication, publish_command};

#[test]
fn format_of_commands_and_replies_is_stable() {
    let (queue, name, time) = (QueueId(2), || "n".to_owned(), TimestampMs(9));
    let own =
        TenantLimits { max_in_flight: Some(0), max_rate: Some(per_second(5)), is_paused: true };
    let changes = AttributeChanges {
        max_in_flight: Some(1),
        max_rate: Some(Rate { count: 2, period_s: 60 }),
        tenant_max_in_flight: Some(3),
        tenant_max_rate: Some(per_second(4)),
        backoff: Some(BACKOFF),
        is_paused: Some(true),
        ..of_tenant("t", own)
    };
    let attributes = Attributes::default().changed(changes.clone());
    let sent = with_key("k", NewMessage { deliver_at: time, ..message("x", 0) });
    let (priority, unique_key) = (Some(0), "k".to_owned());
    let published = Publication { priority, deliver_at: time, unique_key, ..publication("x", &[]) };
    let wanted = vec![Header { name: name(), value: "v".to_owned() }];
    let filter = RedriveFilter { attributes: wanted, ..RedriveFilter::default() };
    let options = RedriveOptions { filter, ..RedriveOptions::default() };
    let (group, last) = ("g".to_owned(), Some(time));
    let schedule = Schedule { attribute_bytes: 1, group, last, revision: 3, ..schedule("n") };
    let run = ScheduleRun { name: name(), revision: 3, next: Some(time), message: message("x", 0) };
    check(&[
        (
            Command::CreateQueue { name: name(), attributes, token: 0 },
            "053e05016e05390880c1d62e081e0480ff3e04808b14240105040402043c0403050404040401050604e80604c03d0401c1010d01740a04000504040504010401",
        ),
        (
            Command::SetQueueAttributes { name: name(), changes },
            "092f05016e052a400105040402043c0403050404040401050604e80604c03d0401bd010d01740a04000504040504010401",
        ),
        (Command::Send { queue, messages: vec![sent] }, "110e0402050a0501781004140905016b"),
        (
            Command::Topic(publish_command(TopicId(1), vec![published])),
            "5110690e0401050a0501782400040905016b",
        ),
        (
            Command::Topic(TopicCommand::Redrive { queue, options }),
            "51106d0e0402050a0908210605016e050176",
        ),
        (
            Command::PutSchedule { queue, schedule },
            "5d200402051c05016e05016305017a050178040105016704e8d694febb3004090403",
        ),
        (Command::DeleteSchedule { queue, name: name() }, "6105040205016e"),
        (Command::RunSchedule { queue, run }, "65120402050e05016e0403040905050501781004"),
        (Command::Tick { items: vec![DueWork::RateSlots { queue }] }, "290605043d020402"),
    ]);
    check(&[(Reply::InTransit, "3d00")]);
}

#[test]
fn format_of_modes_overrides_and_paused_schedules_is_stable() {
    let (queue, name, until) = (QueueId(2), || "n".to_owned(), Some(TimestampMs(9)));
    let controls = [
        Control::Paused(true),
        Control::MaxInFlight(1),
        Control::MaxRate(per_second(2)),
        Control::TenantMaxInFlight(3),
        Control::TenantMaxRate(per_second(4)),
        Control::Backoff(BACKOFF),
    ];
    let overrides = controls.map(|control| Override {
        tenant: String::new(),
        control,
        until,
        since: TimestampMs(0),
    });
    let removed = Override {
        tenant: "t".to_owned(),
        control: Control::Paused(false),
        until: None,
        since: TimestampMs(8),
    };
    let changes = AttributeChanges {
        overrides: overrides.to_vec(),
        removed_overrides: vec![removed],
        ..AttributeChanges::default()
    };
    let modes = [UniqueMode::UntilDeleted, UniqueMode::Replace];
    let messages = modes.map(|mode| with_mode(mode, message("x", 0))).to_vec();
    let schedule = Schedule { is_paused: true, ..schedule("n") };
    check(&[
        (
            Command::SetQueueAttributes { name: name(), changes },
            "094f05016e054a9502060902040104090106090208010409010a09060d040402040104090106090210030409010a09061504040404010409010c0908190604e80604c03d04090509050174050204000808",
        ),
        (
            Command::Send { queue, messages },
            "111a0402050a050178100419016b0401010a050178100419016b0402",
        ),
        (
            Command::PutSchedule { queue, schedule },
            "5d190402051505016e05016305017a0501780ce8d694febb301401",
        ),
        (Command::PauseSchedule { queue, name: name() }, "6905040205016e"),
        (
            Command::ResumeSchedule { queue, name: name(), revision: 3, next: until },
            "6d09040205016e04030409",
        ),
        (Command::Tick { items: vec![DueWork::EndOverrides { queue }] }, "290605044d020402"),
        (
            Command::Tick {
                items: vec![DueWork::Block {
                    queue,
                    reason: tercet_queue_core::BlockedReason::OverQuota,
                    is_forward: true,
                }],
            },
            "290a05085106040204040401",
        ),
    ]);
}

#[test]
fn format_of_changes_by_id_is_stable() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let ids = test.send(queue, &[("visible", 0), ("delayed", 1_000)]);
    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 1 });
    let other = test.create("other", Attributes { transaction, ..Attributes::default() });
    let half = test.send_messages(other, vec![NewMessage { is_half: true, ..message("x", 0) }])[0];
    let away = MessageAction::Move(remote_address("q"));
    let table = [
        (queue, ids[0], MessageAction::Retry, "5916040105120481fffefefe80fffe050502040105020900"),
        (queue, ids[0], move_to("q"), "5919040105150481fffefefe80fffe050502040105050d03090171"),
        (
            queue,
            ids[1],
            away.clone(),
            "5935040105310482fffefefe80fffe05051309110ce8d694febb300482fffefefe80fffe0505070d050409050171050764656c61796564",
        ),
        (other, half, MessageAction::Delete, "5916040205120481fffefefe82fffe0505020d0005020500"),
    ];
    check(&table.map(|(queue, id, action, golden)| {
        (prepare(&test, queue, id, &action).expect("it is found"), golden)
    }));
    change(&mut test, queue, ids[1], &away);
    let mut records = migration_records(&mut test, &mut TestShard::with_id(REMOTE));
    let golden = [
        "0562610519040704010481fffefefefe02050b1109040204e8d694febb3009017105380482fffefefe80fffe050480cf94febb3004e8d694febb3004070d130407040105066f726465727304e8d694febb30080414e8d694febb30050764656c61796564",
    ];
    records.retain(|record| record.ends_with(&hex(b"delayed")));
    assert_eq!(records, golden);
}

fn every_kind_of_row() -> TestShard {
    let (max_rate, tenant_max_rate) = (per_second(9), per_second(2));
    let (mut test, queue) =
        TestShard::with_queue(Attributes { max_rate, tenant_max_rate, ..Attributes::default() });
    let later = with_key("k", NewMessage { deliver_at: START.plus(9_000), ..message("x", 0) });
    test.send_messages(queue, vec![in_lane("x", (4, "t", "")), later]);
    test.receive(queue, 1, 60_000);
    put(&mut test, queue, schedule("s"));
    test
}

#[test]
fn format_of_rows_is_stable() {
    let golden = [
        (
            "14 00000001 00000000 00000000 0000018bcfe58b28 0700001000000002",
            "0482fffefefe80fffe050480cf94febb3004a89595febb300401140414a89595febb3005016b",
        ),
        (
            "26 00000001 0700001000000002",
            "050f008aadddaf00ac9cc9e8c6a0b98f8e0480cf94febb300909090708a89595febb30",
        ),
        ("27 00000001 0700001000000002", "0ca89595febb300482fffefefe80fffe05"),
        (
            "30 00000001 000000000000000000000000",
            "09100480cf94febb300480cf94febb300401050404090401",
        ),
        (
            "30 00000001 9036fc22f25f166ae0be66f1",
            "051004a2f7da800804f1ccf884adccc4aef105100480cf94febb300480cf94febb300401050404020401",
        ),
        ("31 00000001 73", "05017305016305017a0501780ce8d694febb300880cf94febb30"),
    ];
    check_kinds(
        &every_kind_of_row(),
        |kind| [0x14, 0x26, 0x27, 0x30, 0x31].contains(&kind),
        &golden,
    );
}

#[test]
fn format_of_the_migration_record_is_stable() {
    let mut local = every_kind_of_row();
    start_migration(&mut local, REMOTE);
    let mut records = migration_records(&mut local, &mut TestShard::with_id(REMOTE));
    let golden = [
        "096635640401051809100480cf94febb300480cf94febb300401050404090401012a051004a2f7da800804f1ccf884adccc4aef105100480cf94febb300480cf94febb300401050404020401051a05017305016305017a0501780ce8d694febb300880cf94febb30",
    ];
    records.retain(|record| record.contains("050173050163"));
    assert_eq!(records, golden, "the record with the schedule");
}

#[test]
fn row_of_a_newer_release_is_a_load_error() {
    check_newer_rows(&every_kind_of_row(), [0x26, 0x30, 0x31]);
}
