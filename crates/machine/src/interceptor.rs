//! Lets a simulation stand between a host and its state machine, to inject faults such as a panic
//! in `apply`. No other build has this module.

use std::any::Any;
use std::cell::OnceCell;
use std::rc::Rc;

use crate::contract::{Context, Machine};
use crate::ids::ShardId;
use crate::outbox::RecordRejection;
use crate::rows::Rows;

thread_local! {
    /// An `Rc<dyn Interceptor<M>>`.
    static INTERCEPTOR: OnceCell<Box<dyn Any>> = const { OnceCell::new() };
}

/// A host calls these methods instead of those of its state machine `M`.
pub trait Interceptor<M: Machine> {
    /// See [`Machine::apply`].
    fn apply(
        &self,
        machine: &mut M,
        context: &Context,
        command: M::Command,
        rows: &mut Rows,
    ) -> M::Reply;

    /// See [`Machine::deliver`]. An error rejects the record.
    fn deliver(
        &self,
        machine: &mut M,
        context: &Context,
        source: ShardId,
        record: M::Record,
        rows: &mut Rows,
    ) -> Result<(), RecordRejection> {
        machine.deliver(context, source, record, rows)
    }
}

/// Puts `interceptor` before all state machines of the type `M` on this thread. Only the first call
/// has an effect.
pub fn intercept<M: Machine>(interceptor: impl Interceptor<M> + 'static) {
    let interceptor: Rc<dyn Interceptor<M>> = Rc::new(interceptor);
    INTERCEPTOR.with(|current| drop(current.set(Box::new(interceptor))));
}

pub(crate) fn current<M: Machine>() -> Option<Rc<dyn Interceptor<M>>> {
    INTERCEPTOR.with(|current| current.get()?.downcast_ref().cloned())
}
