//! The forges that the cluster is connected to. Docker lacks these objects.

use shoal_types::object::Sensitive;

use super::common::object;

object! {
    /// The request that connects a forge, or replaces its token.
    ForgeSpec {
        /// The web address, such as `https://github.com`.
        url: String = "URL";
        /// `github`, `gitlab`, `gitea` or `forgejo`. By default, the leader asks the server.
        kind: String = "Kind" omitempty;
        token: Sensitive = "Token";
        /// Permits an `http://` address, to which the token is sent unencrypted.
        insecure: bool = "Insecure" omitempty;
    }

    Forge {
        url: String = "URL";
        kind: String = "Kind";
        /// The account of the token, which is never returned.
        login: String = "Login" omitempty;
        /// The projects that follow a repository there.
        projects: Vec<String> = "Projects";
    }
}
