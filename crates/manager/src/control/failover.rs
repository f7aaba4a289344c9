//! Requests about the replicas of volumes.

use std::time::Duration;

use shoal_types::object::Kind;
use tokio::{sync::oneshot, time::timeout};

use super::{error::ControlError, handle::Control};
use crate::volumes::replicas::{FailoverError, FailoverPlan, FailoverRequest};

/// Covers the expiry of a lease, and two attempts to reach a replica.
const TIMEOUT: Duration = Duration::from_secs(90);

impl Control {
    /// Makes a replica the volume's home. Its tasks start when that node has cloned its snapshot.
    pub async fn fail_over_volume(
        &self,
        request: FailoverRequest,
    ) -> Result<FailoverPlan, ControlError> {
        let state = self.state().await?;
        if let Some(lost) = self.no_quorum() {
            return Err(ControlError::NoQuorum { lost });
        }
        let name = request.name.clone();
        if state.volume(&name).is_none() && state.volume_copies(&name).next().is_none() {
            return Err(ControlError::not_found(Kind::Volume, name));
        }

        let (reply, answer) = oneshot::channel();
        self.hub.replicas.request_failover(request, reply);
        let reason = match timeout(TIMEOUT, answer).await {
            Ok(Ok(Err(ControlError::Precondition { message }))) => message,
            Ok(Ok(result)) => return result,
            Ok(Err(_cancelled)) => FailoverError::Changed.to_string(),
            Err(_elapsed) => "timed out waiting for its replicas".to_owned(),
        };
        Err(ControlError::precondition(format!(
            "volume {name} cannot fail over: {reason}"
        )))
    }
}
