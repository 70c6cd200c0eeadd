//! The gRPC service `Degradation`, with which operators turn features of a node off under
//! overload.

use std::sync::Arc;

use redpacket_proto::admin::v1::degradation_server::Degradation;
use redpacket_proto::admin::v1::{DegradeReply, DegradeRequest};
use tercet_proto::outcome::{API_REFUSALS, Hint, refused, unknown};
use tonic::{Code, Request, Response, Status};

use super::audit_log::OperatorCall;
use super::convert::Reply;
use super::service::ApiService;
use crate::failure::RequestError;
use crate::overload::degradation::DegradationError;

#[tonic::async_trait]
impl Degradation for ApiService {
    async fn degrade(&self, request: Request<DegradeRequest>) -> Reply<DegradeReply> {
        let degradation = Arc::clone(&self.app()?.degradation);
        let is_change = !request.get_ref().settings.is_empty();
        let call = if is_change { Some(OperatorCall::begin(&request, "Degrade")) } else { None };
        let settings = request.into_inner().settings;

        // The task also writes the audit log, because it continues if the caller disconnects.
        let task = tercet_runtime::run_blocking(move || -> Reply<DegradeReply> {
            if let Some(call) = call {
                call.finish(degradation.change(&settings).map_err(|error| to_status(&error)))?;
            }
            Ok(Response::new(DegradeReply { settings: degradation.settings() }))
        });
        task.await.map_err(|error| unknown(&error.to_string(), Hint::default()))?
    }
}

fn to_status(error: &DegradationError) -> Status {
    let text = error.to_string();
    match error {
        DegradationError::InvalidSetting(_) => {
            refused(Code::InvalidArgument, API_REFUSALS + RequestError::BadField.number(), &text)
        }
        // The error may come after the file was replaced. Then a restart applies the change.
        DegradationError::File(_) => unknown(&text, Hint::default()),
    }
}

#[cfg(test)]
mod tests {
    use tercet_proto::outcome::{Outcome, outcome_of};

    use super::*;

    #[test]
    fn outcome_of_a_file_error_is_unknown() {
        let error = DegradationError::File(std::io::Error::other("fsync failed"));
        let outcome = outcome_of(&to_status(&error));
        assert!(matches!(outcome, Outcome::Unknown(_)), "{outcome:?}");
    }
}
