//! One-off commands and forwarded ports. Their connections carry a [channel](crate::channel).

use crate::{
    channel::PROTOCOL,
    client::{Call, Client, Hijacked},
    wire,
};

impl Client {
    pub fn create_one_off(
        &self,
        service: &str,
        request: &wire::OneOffRequest,
    ) -> Call<wire::OneOffCreated> {
        self.post(&["services", service, "one-off"])
            .json(request)
            .decode()
    }

    /// Starts the command. Only the first call for a container succeeds.
    pub fn start_one_off(&self, container: &str) -> Call<Hijacked> {
        self.post(&["containers", container, "one-off"])
            .upgrade(PROTOCOL)
    }

    /// Fails with status 409 unless the container listens on all of `ports`.
    pub fn forward_ports(&self, container: &str, ports: &[u16]) -> Call<Hijacked> {
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        self.post(&["containers", container, "forward"])
            .query("ports", ports.join(","))
            .upgrade(PROTOCOL)
    }
}
