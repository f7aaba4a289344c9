//! The web page's host name, and its users. Docker lacks these objects.

use shoal_types::object::{Sensitive, team::GROUP};

use super::{common::object, time::Time};

object! {
    Team {
        /// Absent unless the routers serve the page.
        page: Option<PageSpec> = "Page" omitempty;
        /// Without its secret.
        provider: Option<ProviderSpec> = "Provider" omitempty;
        members: Vec<Member> = "Members";
        /// The addresses that no group admits.
        removed: Vec<String> = "Removed" omitempty;
    }

    PageSpec {
        host: String = "Host";
        /// A secret with the certificate and its key. By default, the leader orders a certificate.
        certificate: String = "Certificate" omitempty;
    }

    /// An OpenID Connect provider.
    ProviderSpec {
        issuer: String = "Issuer";
        client_id: String = "ClientID";
        client_secret: Sensitive = "ClientSecret" omitempty;
        /// Further root certificates, in PEM.
        roots: String = "Roots" omitempty;
        /// The scopes to request besides `openid` and `email`.
        scopes: Vec<String> = "Scopes" omitempty;
        /// The default is `groups`.
        groups_claim: String = "GroupsClaim" omitempty;
    }

    MemberSpec {
        /// An email address, or `group:NAME`.
        name: String = "Name";
        /// `Role`, `Stack` and `Allow` are those of a token.
        role: String = "Role";
        stack: String = "Stack" omitempty;
        allow: Vec<String> = "Allow" omitempty;
    }

    /// A member, or a person whom a group has admitted.
    Member {
        /// The role is `none` for a person whom no group admits any longer.
        spec: MemberSpec = "Spec";
        creator: String = "Creator" omitempty;
        /// The groups that give access to a person without a membership.
        groups: Vec<String> = "Groups" omitempty;
        /// The number of logins that have not expired.
        logins: u64 = "Logins";
        used_at: Time = "UsedAt" omitempty;
    }

    /// The effects of a change to the members, as lines for people.
    MemberChange {
        changes: Vec<String> = "Changes";
        /// The tokens and other secrets that a removed colleague may still hold.
        leftovers: Vec<String> = "Leftovers" omitempty;
    }

    /// A short-lived token with the caller's name and access.
    LoginCreated {
        token: Sensitive = "Token";
        expires_at: Time = "ExpiresAt";
        /// The addresses at which managers accept tokens, as `tcp://HOST:PORT`.
        addresses: Vec<String> = "Addresses" omitempty;
    }
}

impl MemberSpec {
    /// Describes the access, such as "the deploy role for blog, shop, with exec".
    pub fn access(&self) -> String {
        let projects = if self.stack.is_empty() {
            "all projects".to_owned()
        } else {
            self.stack.replace(',', ", ")
        };
        let with = if self.allow.is_empty() { "" } else { ", with " };
        format!(
            "the {} role for {projects}{with}{}",
            self.role,
            self.allow.join(", ")
        )
    }
}

impl Member {
    /// Returns the member's creator, or the groups that have admitted the person.
    pub fn origin(&self) -> String {
        let groups: Vec<_> = self
            .groups
            .iter()
            .map(|name| format!("{GROUP}{name}"))
            .collect();
        if groups.is_empty() {
            self.creator.clone()
        } else {
            groups.join(", ")
        }
    }
}
