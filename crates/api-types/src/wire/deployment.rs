//! The deployments of `shoal deploy` and their leases. Docker lacks these objects.

use serde::{Deserialize, Serialize};

use super::{
    common::{Version, object},
    history::{DeploymentDetails, MigrationOutput},
    service::ServiceSpec,
    time::Time,
};

/// The request header with the ID of a lease. The request's write fails unless the lease is held.
pub const LEASE_HEADER: &str = "x-shoal-lease";

object! {
    /// The response of `GET /swarm/deployments?stack=NAME`.
    Deployments {
        /// The last successful deployments, oldest first.
        records: Vec<DeploymentRecord> = "Records";
        /// Present while a deployment is running or has not finished.
        lease: Option<Lease> = "Lease" omitempty;
    }

    DeploymentRecord {
        id: String = "ID";
        number: u64 = "Number";
        created_at: Time = "CreatedAt";
        /// The user name that the client reported.
        user: String = "User" omitempty;
        /// The name of the client's access token.
        token: String = "Token" omitempty;
        /// In the order of deployment, without the services that run once.
        services: Vec<ServiceSpec> = "Services";
    }

    Lease {
        /// Changes with each renewal.
        version: Version = "Version";
        holder: String = "Holder";
        /// The stack has been changed since its last finished deployment.
        is_partial: bool = "Partial";
        /// The holder has given up.
        is_released: bool = "Released" omitempty;
        /// The IDs of the services that deployments have created since then.
        created: Vec<String> = "CreatedServices" omitempty;
    }

    /// The body of `POST /swarm/leases/create`.
    LeaseSpec {
        /// The name of the stack.
        name: String = "Name";
        user: String = "User" omitempty;
        /// For a rollback, the ID of the record that it restores.
        restore: String = "Restore" omitempty;
        /// The nanoseconds until the stack is removed with its volumes. 0 renews the current
        /// lifetime, and -1 removes it.
        lifetime: i64 = "Lifetime" omitempty;
        /// Adds the deployment to the history.
        details: Option<DeploymentDetails> = "Details" omitempty;
    }

    /// The body of `POST /swarm/leases/ID/release`.
    LeaseRelease {
        outcome: DeploymentOutcome = "Outcome";
        /// The names of the services to record, in the order of deployment.
        services: Vec<String> = "Services" omitempty;
        /// Why the deployment failed. An unfinished one without an error counts as interrupted.
        error: String = "Error" omitempty;
        /// What watching the error rate has shown.
        verdict: String = "Verdict" omitempty;
        migrations: Vec<MigrationOutput> = "Migrations" omitempty;
    }

    LeaseReleased {
        /// The number of the recorded deployment, if there is one.
        number: Option<u64> = "Number" omitempty;
    }
}

/// How a deployment ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeploymentOutcome {
    Deployed,
    /// The services are as they were when the lease was created.
    Undone,
    #[default]
    Unfinished,
}
