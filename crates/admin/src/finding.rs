//! One reason or warning of a cluster's health. People read it as a line, and programs read its
//! fields.

use std::fmt;

use serde::{Serialize, Serializer};

/// What is wrong, and the next step. Its line, also in JSON, is "reason; advice: command".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What is wrong, as in "node 2: the disk hangs".
    pub reason: String,
    /// The next step, without a capital letter or a period. It may be empty.
    pub advice: String,
    /// The command that the advice leads up to, if an operator can run it as it is. It may be
    /// empty.
    pub command: String,
}

impl Finding {
    /// A finding without a command.
    #[must_use]
    pub fn new(reason: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { reason: reason.into(), advice: advice.into(), command: String::new() }
    }

    /// A finding without a next step.
    #[must_use]
    pub fn without_advice(reason: impl Into<String>) -> Self {
        Self::new(reason, "")
    }

    /// Adds the command that the advice leads up to.
    #[must_use]
    pub fn with_command(self, command: impl Into<String>) -> Self {
        Self { command: command.into(), ..self }
    }

    /// Puts a subject, such as "node 2 ", before the reason.
    #[must_use]
    pub fn with_subject(self, subject: &str) -> Self {
        Self { reason: format!("{subject}{}", self.reason), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.reason)?;
        if !self.advice.is_empty() {
            write!(formatter, "; {}", self.advice)?;
        }
        if !self.command.is_empty() {
            write!(formatter, ": {}", self.command)?;
        }
        Ok(())
    }
}

impl Serialize for Finding {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
