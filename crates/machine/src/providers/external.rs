//! The program `shoal-machine-NAME` for any other provider. `docs/server-reference.md` describes the protocol.

use std::{io, net::IpAddr, time::Duration};

use async_trait::async_trait;
use serde_json::{Value, json};
use tokio::{process::Command, time::timeout};

use super::rest::field;
use crate::{
    driver::{Driver, Patience},
    error::{MachineError, Result},
    model::{Hardware, Labels, Machine, Order, Quote, check_name},
    program::{self, printable},
};

const VERSION: u32 = 1;
const TIMEOUT: Duration = Duration::from_mins(10);
const RETRY_TIMEOUT: Duration = Duration::from_mins(2);

pub(super) struct External {
    name: String,
}

impl External {
    pub(super) fn new(name: &str) -> Result<Self> {
        check_name("provider", name)?;
        Ok(Self {
            name: name.to_owned(),
        })
    }

    async fn call(&self, operation: &str, mut request: Value) -> Result<Value> {
        request["version"] = VERSION.into();
        let mut patience = Patience::new(RETRY_TIMEOUT);
        loop {
            match self.attempt(operation, &request).await {
                Err(MachineError::Retry(_)) if patience.pause().await => {}
                result => return result,
            }
        }
    }

    async fn attempt(&self, operation: &str, request: &Value) -> Result<Value> {
        let (program, input) = (format!("shoal-machine-{}", self.name), request.to_string());
        let mut command = Command::new(&program);
        let output = match timeout(
            TIMEOUT,
            program::exchange(command.arg(operation), input.as_bytes()),
        )
        .await
        {
            Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => {
                return Err(MachineError::Refused(format!(
                    "unknown provider {:?}: choose hetzner, digitalocean or qemu, or install the program {program}",
                    self.name
                )));
            }
            Ok(output) => output.map_err(MachineError::local(&format!("run {program}")))?,
            Err(_late) => {
                return Err(MachineError::Unknown(format!(
                    "{program} {operation} has not ended after ten minutes"
                )));
            }
        };

        let response: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if output.status.success() && response.is_object() && response["error"].is_null() {
            return Ok(response);
        }
        let message = match response["message"].as_str() {
            Some(message) => printable(message),
            None => format!(
                "no valid response ({}) {}",
                output.status,
                printable(&output.stderr)
            ),
        };
        let text = format!("{program} {operation}: {message}");
        Err(match response["error"].as_str() {
            Some("refused") => MachineError::Refused(text),
            Some("retry") => MachineError::Retry(text),
            _ => MachineError::Unknown(text),
        })
    }
}

#[async_trait(?Send)]
impl Driver for External {
    fn name(&self) -> &str {
        &self.name
    }

    async fn list(&self) -> Result<Vec<Machine>> {
        field(&self.call("list", json!({})).await?, "/servers")
    }

    async fn quote(&self, wish: &Hardware) -> Result<Quote> {
        field(&self.call("quote", json!(wish)).await?, "")
    }

    async fn admit(&self, cluster: &str, nodes: &[IpAddr]) -> Result {
        self.call("admit", json!({"cluster": cluster, "nodes": nodes}))
            .await
            .map(drop)
    }

    async fn forget(&self, cluster: &str) -> Result {
        self.call("forget", json!({"cluster": cluster}))
            .await
            .map(drop)
    }

    async fn create(&self, order: &Order, user_data: &str) -> Result {
        let mut request = json!(order);
        request["user_data"] = user_data.into();
        self.call("create", request).await.map(drop)
    }

    async fn label(&self, machine: &Machine, labels: &Labels) -> Result {
        self.call("label", json!({"id": machine.id, "labels": labels}))
            .await
            .map(drop)
    }

    async fn power_off(&self, machine: &Machine) -> Result {
        self.call("power-off", json!({"id": machine.id}))
            .await
            .map(drop)
    }

    async fn delete(&self, machine: &Machine) -> Result {
        self.call("delete", json!({"id": machine.id}))
            .await
            .map(drop)
    }
}
