//! The steps that the plan requests, and their results.

use std::sync::Arc;

use shoal_acme::{ChallengeKind, NewOrder, Reach, RenewalWindow, Validity};
use shoal_types::object::{AcmeAccount, Certificate, CertificateOrder, CertifiedKey, Cluster};

/// A step for one certificate, with the objects that it was planned from.
pub(super) struct Job {
    pub(super) certificate: Arc<Certificate>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) step: Step,
}

pub(super) enum Step {
    /// Creates the root of the local CA.
    CreateRoot,
    /// Creates the ACME account, or changes the contact address of the given one.
    Register(Option<AcmeAccount>),
    /// Issues a certificate with this root of the local CA.
    IssueLocal(CertifiedKey),
    /// Checks whether the name leads to the routers.
    Probe,
    Order {
        account: AcmeAccount,
        challenge: ChallengeKind,
        was_reachable: bool,
    },
    /// Has the order validated and finalized, and downloads the certificate.
    Complete(AcmeAccount, CertificateOrder),
    /// Requests the renewal window of this chain.
    CheckRenewal(AcmeAccount, String),
}

impl Step {
    /// Returns whether the step writes the cluster's keys. Only one such step runs at a time.
    pub(super) fn changes_keys(&self) -> bool {
        matches!(self, Self::CreateRoot | Self::Register(_))
    }

    /// Returns the account that the step uses.
    pub(super) fn account(&self) -> Option<&AcmeAccount> {
        match self {
            Self::Register(account) => account.as_ref(),
            Self::Order { account, .. }
            | Self::Complete(account, _)
            | Self::CheckRenewal(account, _) => Some(account),
            Self::CreateRoot | Self::IssueLocal(_) | Self::Probe => None,
        }
    }
}

/// The result of a successful [`Step`].
pub(super) enum Outcome {
    Root(CertifiedKey),
    Account(AcmeAccount),
    Probed(Reach),
    Ordered(NewOrder),
    Issued(CertifiedKey, Validity),
    Window(Option<RenewalWindow>),
}
