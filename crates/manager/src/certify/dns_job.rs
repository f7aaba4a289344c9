//! The DNS provider that runs the user's image as a job.

use std::time::Duration;

use shoal_acme::{
    AcmeError,
    dns::{Edit, TxtRecord},
};
use shoal_raft_store::State;
use shoal_types::{
    TaskState,
    object::{Certificate, Secret},
    spec::{ContainerSpec, FileReference, RestartCondition, ServiceMode, ServiceSpec, TaskSpec},
};

use crate::control::{Control, ControlError};

/// Includes the image pull.
const TIMEOUT: Duration = Duration::from_mins(5);

/// Returns the job for one edit. Its arguments are those of lego's `exec` provider, so existing scripts work.
pub(super) fn spec(
    certificate: &Certificate,
    image: String,
    secret: Option<&Secret>,
    edit: Edit,
    record: &TxtRecord,
) -> ServiceSpec {
    let action = match edit {
        Edit::Add => "present",
        Edit::Remove => "cleanup",
    };
    let mut container = ContainerSpec::new(image);
    container.args = vec![
        action.to_owned(),
        format!("{}.", record.name),
        record.value.clone(),
    ];
    container.secrets.extend(secret.map(|secret| FileReference {
        id: secret.id,
        name: secret.name.clone(),
        target: "acme-dns".to_owned(),
        uid: "0".to_owned(),
        gid: "0".to_owned(),
        mode: 0o444,
    }));
    let mut task = TaskSpec::new(container);
    task.restart.condition = RestartCondition::None;
    let mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    ServiceSpec::new(name(certificate), task, mode)
}

/// Returns the name of the job's service.
pub(super) fn name(certificate: &Certificate) -> String {
    format!("shoal-acme-{}", certificate.id)
}

/// Removes the job of an earlier attempt, if it exists.
pub(super) async fn remove(control: &Control, name: &str) -> Result<(), ControlError> {
    let earlier = control
        .local_state()
        .service_named(name)
        .map(|service| service.id);
    match earlier {
        Some(id) => control.remove_service(id).await.map(drop),
        None => Ok(()),
    }
}

/// Runs the job to its end. A job that fails stays until the next attempt, so that its logs can be read.
pub(super) async fn run(control: &Control, spec: ServiceSpec) -> Result<(), AcmeError> {
    let name = spec.name.clone();
    let failed = |error: ControlError| AcmeError::failed_to("run the DNS job", &error);
    remove(control, &name).await.map_err(failed)?;
    let id = control.create_service(spec).await.map_err(failed)?;
    let ended = |state: &State| {
        let mut statuses = state.tasks_of(id).map(|task| &task.status);
        statuses.find(|status| status.state.is_terminal()).cloned()
    };
    let mut states = control.watch();
    // After a timeout there is no status, which is reported below.
    let _ = tokio::time::timeout(TIMEOUT, states.wait_for(|state| ended(state).is_some())).await;
    let cause = match ended(&control.local_state()) {
        Some(status) if status.state == TaskState::Complete => {
            return control.remove_service(id).await.map(drop).map_err(failed);
        }
        Some(status) => status.err,
        None => "timed out".to_owned(),
    };
    let message = format!("the DNS job failed ({cause}): see \"shoal service logs {name}\"");
    Err(AcmeError::unavailable(&message))
}
