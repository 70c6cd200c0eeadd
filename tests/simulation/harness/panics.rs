//! A bug that makes `apply` panic on some nodes, which halts their replicas.

use std::cell::Cell;

use tercet_machine::{Context, Interceptor, Machine, Rows};
use tercet_runtime::simulation::Process;

use super::server::Server;
use super::world::EXPECTED_PANIC;

thread_local! {
    /// The nodes that have the bug at this moment.
    pub(crate) static PANICKING_NODES: Cell<&'static [u64]> = const { Cell::new(&[]) };
}

/// Panics on the [`PANICKING_NODES`] of a server.
pub(crate) struct Panics {
    pub(crate) server: Server,
    /// The bug strikes at each log index that is a multiple of this.
    pub(crate) every: u64,
}

impl<M: Machine> Interceptor<M> for Panics {
    fn apply(
        &self,
        machine: &mut M,
        context: &Context,
        command: M::Command,
        rows: &mut Rows,
    ) -> M::Reply {
        let host = Process::current().map(|process| process.host().address());
        let has_bug =
            PANICKING_NODES.get().iter().any(|node| Some(self.server.host(*node)) == host);
        let strikes = has_bug && context.index.0.is_multiple_of(self.every);
        assert!(!strikes, "{EXPECTED_PANIC}");

        machine.apply(context, command, rows)
    }
}
