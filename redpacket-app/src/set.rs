//! One set on this node: its shards and queues, and its part of each of the four systems.

use std::sync::Arc;

use crate::access::Access;
use crate::app::App;
use crate::audit::Auditor;
use crate::packet::RedPacket;
use crate::pay::Pay;
use crate::queues::Queues;
use crate::sets::{Services, SetShards};
use crate::tenpay::Tenpay;

/// The services of one set on this node.
pub(crate) struct Set {
    pub(crate) shards: Arc<SetShards>,
    pub(crate) queues: Queues,
    pub(crate) access: Arc<Access>,
    pub(crate) pay: Arc<Pay>,
    pub(crate) red_packet: Arc<RedPacket>,
    pub(crate) tenpay: Arc<Tenpay>,
    pub(crate) auditor: Arc<Auditor>,
}

impl Set {
    /// Must be called within a runtime.
    pub(crate) fn new(app: &App, shards: Arc<SetShards>) -> Self {
        let queues = Queues::new(app.queue_client.clone(), shards.id);
        let auditor = Arc::new(Auditor::new(&app.config, Arc::clone(&shards)));

        let tenpay = Arc::new(Tenpay::start(&shards, &queues, app.config.initial_limits()));
        let red_packet = Arc::new(RedPacket::new(&app.red_packet, &shards, &queues, &tenpay));
        let pay = Arc::new(Pay::new(&app.pay, &shards, &queues, &tenpay));
        let access = Arc::new(Access::new(&app.access, &shards, &pay, &red_packet, &tenpay));

        Self { shards, queues, access, pay, red_packet, tenpay, auditor }
    }

    /// The services that requests, and calls from other sets, can look up.
    pub(crate) fn services(self: &Arc<Self>) -> Services {
        Services::default()
            .with(self)
            .with(&self.shards)
            .with(&self.access)
            .with(&self.pay)
            .with(&self.red_packet)
            .with(&self.tenpay)
            .with(&self.auditor)
    }
}
