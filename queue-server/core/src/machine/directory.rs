//! A shard's part in keeping names consistent across shards: it answers the directory (see
//! `directory_records`), and tells the other shards when it was recovered (see `shard::resume`).

use tercet_machine::{Context, Destination, Layout as _, OutboxStream, Resumption, Rows, ShardId};

use crate::commands::directory_records::{FromDirectory, NameKind, ToDirectory};
use crate::commands::outbox_record::OutboxRecord;
use crate::machine::state::QueueMachine;

impl QueueMachine {
    pub(super) fn handle_directory_record(
        &mut self,
        context: &Context,
        record: FromDirectory,
        rows: &mut Rows,
    ) {
        match record {
            FromDirectory::Check { kind, name, token } => self.check_name(kind, name, token, rows),
            FromDirectory::Freed { name, token, revision } => {
                self.on_name_freed(context, name, token, revision, rows);
            }
            FromDirectory::Recovered { token } => self.report_names(context, token, rows),
            FromDirectory::Located { name, shard } => {
                if let Some(id) = self.queues.id_of(&name) {
                    self.migrator().post_claim(context.now, id, shard, rows);
                } else if self.migrations.incoming_queue_id(&self.queues, &name).is_none() {
                    self.queues.put_located(name, shard, rows);
                }
            }
        }
    }

    fn on_name_freed(
        &mut self,
        context: &Context,
        name: String,
        token: u64,
        revision: u64,
        rows: &mut Rows,
    ) {
        // The redirect is removed below. It may have been the only thing that refused a delayed
        // create of this name, so the token has to refuse it from now on.
        self.queues.fence(token, rows);
        self.queues.forget_located(&name, rows);
        // A migration with a later revision belongs to a new queue with this name.
        if self.migrations.outgoing(&name).is_some_and(|migration| migration.revision < revision) {
            self.migrator().free_name(&name, rows);
        }

        // The other queue with this name is gone, so a stray takes the name again.
        let queue = self.queues.id_of(&name).and_then(|id| self.queues.live(id));
        if queue.is_some_and(|queue| self.queues.is_before_recovery(queue.definition().modified)) {
            let revision = self.queues.next_revision(context, revision, rows);
            ToDirectory::Exists { kind: NameKind::Queue, name, revision, asked: 0 }.post(rows);
        }
    }

    /// See [`ToDirectory::Exists`].
    fn report_names(&mut self, context: &Context, asked: u64, rows: &mut Rows) {
        let revision = self.queues.next_revision(context, asked, rows);
        let queues = self.queues.names().keys().map(|name| (NameKind::Queue, name));
        let topics = self.topics.names().keys().map(|name| (NameKind::Topic, name));
        for (kind, name) in queues.chain(topics) {
            ToDirectory::Exists { kind, name: name.clone(), revision, asked }.post(rows);
        }
    }

    /// Answers the directory if the name is unused. A queue that has migrated counts as in use: its
    /// new shard reports to the directory, and is asked then.
    fn check_name(&mut self, kind: NameKind, name: String, token: u64, rows: &mut Rows) {
        let is_used = match kind {
            // A shard that was recovered may be reminded of the queue. It is asked again then.
            NameKind::Queue if !self.queues.awaited_shards().is_empty() => true,
            NameKind::Queue => {
                self.migrations.has_migrated(&name) || self.queues.id_of(&name).is_some()
            }
            NameKind::Topic => self.topics.id_of(&name).is_some(),
        };
        if is_used {
            return;
        }

        self.queues.fence(token, rows);
        if kind == NameKind::Queue {
            self.queues.forget_located(&name, rows);
            self.migrator().free_name(&name, rows);
        }
        ToDirectory::Unused { kind, name, token }.post(rows);
    }

    /// See [`tercet_machine::Machine::continue_from_copy`].
    pub(super) fn resume_from_copy(
        &mut self,
        context: &Context,
        resumption: Resumption,
        rows: &mut Rows,
    ) {
        self.queues.begin_resumption(context.now, resumption, rows);
        if !resumption.is_behind {
            return self.queues.advance_ids(context, resumption, rows);
        }

        let all_shards = (1..=resumption.shard_count).map(ShardId);
        let peers: Vec<ShardId> = all_shards.filter(|shard| *shard != context.shard).collect();
        self.migrator().ask_for_reminders(&peers, rows);
        self.queues.advance_ids(context, resumption, rows);

        self.report_names(context, 0, rows);
        for shard in peers {
            let to = Destination { shard, stream: OutboxStream(0) };
            rows.post(to, OutboxRecord::PeerRecovered {}.to_bytes());
        }

        self.queues.doubt_transfers(context.now, None);
        self.migrator().resume_after_loss(context.now, None, rows);
    }

    /// The shard `peer` has lost entries, so it may never answer what it was asked.
    pub(super) fn on_peer_recovered(&mut self, context: &Context, peer: ShardId, rows: &mut Rows) {
        rows.probe_streams(peer, OutboxRecord::Probe {}.to_bytes());
        self.migrator().ask_if_awaited(peer, rows);
        self.queues.doubt_transfers(context.now, Some(peer));
        self.migrator().resume_after_loss(context.now, Some(peer), rows);
    }
}
