//! Lets a simulation plant a bug in the state machine, to show that its invariants detect it.

use std::cell::Cell;

use tercet_machine::{Context, Rows};

use crate::{Command, QueueMachine, Reply};

/// Applies a command correctly.
pub type CorrectApply<'a> = &'a mut dyn FnMut(Command, &mut Rows) -> Reply;

/// Applies a command in its own way, usually with the help of the correct one.
pub type PlantedBug = fn(&Context, Command, &mut Rows, CorrectApply<'_>) -> Reply;

thread_local! {
    static BUG: Cell<Option<PlantedBug>> = const { Cell::new(None) };
}

/// From now on, `bug` applies the commands of all queue state machines on this thread.
pub fn plant_bug(bug: PlantedBug) {
    BUG.set(Some(bug));
}

pub(crate) fn planted_bug() -> Option<PlantedBug> {
    BUG.get()
}

impl QueueMachine {
    pub(crate) fn apply_with_bug(
        &mut self,
        bug: PlantedBug,
        context: &Context,
        command: Command,
        rows: &mut Rows,
    ) -> Reply {
        bug(context, command, rows, &mut |command, rows| {
            self.apply_command(context, command, rows).unwrap_or_else(Reply::Refused)
        })
    }
}
