//! The descriptions of the routes for the team and its logins.

use super::operation::{Operation, json};
use crate::wire;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        Operation::new("GET /swarm/team", "getTeam")
            .doc("Returns the page's host name, the provider and the members.")
            .returns(200, json::<wire::Team>()),
        Operation::new("POST /swarm/team/page", "setPage")
            .doc("Serves the web page at a host name, through the routers.")
            .accepts(json::<wire::PageSpec>()),
        Operation::new("DELETE /swarm/team/page", "removePage")
            .doc("Removes the page's route, and ends all logins."),
        Operation::new("POST /swarm/team/provider", "setProvider")
            .doc("Checks and stores the OpenID Connect provider.")
            .accepts(json::<wire::ProviderSpec>()),
        Operation::new("DELETE /swarm/team/provider", "removeProvider")
            .doc("Forgets the provider, and ends the logins of all people."),
        Operation::new("POST /swarm/members/check", "checkMember")
            .doc("Describes the effects of adding or replacing a member.")
            .accepts(json::<wire::MemberSpec>())
            .returns(200, json::<wire::MemberChange>()),
        Operation::new("POST /swarm/members/create", "addMember")
            .doc("Adds a member.")
            .optional::<bool>("replace", "Replaces the access of an existing member.")
            .optional::<String>(
                "user",
                "The creator to record for a caller without a token.",
            )
            .accepts(json::<wire::MemberSpec>())
            .returns(200, json::<wire::MemberChange>()),
        Operation::new("GET /swarm/members/{name}/removal", "getMemberRemoval")
            .doc("Describes the effects of a removal.")
            .returns(200, json::<wire::MemberChange>()),
        Operation::new("DELETE /swarm/members/{name}", "removeMember")
            .doc("Removes a member, a person whom a group has admitted, or a token.")
            .optional::<String>("user", "The person to record in the history.")
            .returns(200, json::<wire::MemberChange>()),
        Operation::new("POST /swarm/login", "createLogin")
            .doc("Creates a login that ends with the caller's token, or after 12 hours.")
            .returns(200, json::<wire::LoginCreated>()),
        Operation::new("DELETE /swarm/login", "endLogin")
            .doc("Ends the login with which the request is sent."),
        Operation::new("POST /swarm/tokens/use", "recordTokenUse")
            .doc("Records the use of the caller's token. Managers send this by themselves."),
    ]
}
