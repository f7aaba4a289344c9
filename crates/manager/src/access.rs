//! Decides who may do what. Every API request passes [`decide`].
//!
//! A token's pattern is narrowed to one stack before any write is authorized; see [`narrow`].

pub mod forks;
pub mod leavers;
pub mod team;

use std::sync::Arc;

use shoal_acme::AcmeError;
use shoal_raft_store::State;
use shoal_types::{
    Allow, Timestamp,
    object::{AccessRole, CertifiedKey, Grant, Token, kind},
};

/// The access that a route requires.
///
/// The HTTP method does not imply a permission: `GET /swarm` returns the join tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// List and inspect objects, and follow events.
    Inspect,
    /// Read logs, process lists and usage history.
    Read,
    /// Build images, and create, update and remove services and their networks, secrets and configs.
    Deploy,
    /// Run processes in containers, attach to containers and access their files.
    Exec,
    /// Everything else. Equivalent to root on the node.
    Admin,
}

/// The data that a request reads or changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target<'a> {
    /// Data of any stack.
    Cluster,
    /// No data of a stack other than the caller's.
    Own,
    Object(Object<'a>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Object<'a> {
    pub kind: ObjectKind,
    pub name: &'a str,
    /// The stack in the object's stored label. Names prove nothing, because `a_b_c` may belong to `a` or to `a_b`.
    pub stack: Option<&'a str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectKind {
    /// A service, or one of its tasks or containers.
    Service,
    Network,
    Secret,
    Config,
    Volume,
}

/// Why a request is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    #[error(
        "this address requires a token: set SHOAL_TOKEN, or send the header \"Authorization: Bearer TOKEN\""
    )]
    NoToken,
    #[error("the token is invalid or has been revoked")]
    UnknownToken,
    #[error("the token {name} has expired")]
    Expired { name: String },
    #[error("access denied: the request requires the {required} role, but the role is {role}")]
    Role {
        role: AccessRole,
        required: AccessRole,
    },
    #[error("access denied: the request requires access that was granted with --allow exec")]
    NoExec,
    #[error(
        "access denied: the request covers all stacks, but your access is limited to the stack {stack}"
    )]
    AllStacks { stack: String },
    #[error("access denied: the object does not belong to your stack {stack}")]
    OtherStack { stack: String },
    #[error(
        "access denied: the token is for the stacks {pattern}, and this request must select one: set SHOAL_STACK, or send the header X-Shoal-Stack"
    )]
    NoSelection { pattern: String },
    #[error(
        "access denied: the stack {stack:?} does not match your pattern {pattern}, where * stands for lowercase letters, digits and '-'"
    )]
    NoMatch { stack: String, pattern: String },
    #[error("access denied: the stack {stack:?} is not one of your stacks {list}")]
    NotListed { stack: String, list: String },
    #[error(
        "access denied: a fork of the stack {stack} needs a deploy token with --allow fork={stack}"
    )]
    NoFork { stack: String },
    #[error(
        "access denied: this fork needs the admin role, or a deploy token with --allow fork={stack} whose stacks include {name}"
    )]
    ForkName { stack: String, name: String },
    #[error("access denied: a token can undo only its own last copy of data: ask an administrator")]
    OtherRestore,
    #[error(
        "access denied: a token can use only its own rehearsals of its own stack: run shoal deploy --rehearse"
    )]
    OtherRehearsal,
}

impl Denial {
    /// Returns whether the caller is unknown, as opposed to known and not permitted.
    pub fn is_unauthenticated(&self) -> bool {
        matches!(
            self,
            Self::NoToken | Self::UnknownToken | Self::Expired { .. }
        )
    }
}

/// Returns the valid token that has a text with the SHA-256 `digest`. The time that the search takes reveals nothing about the text.
///
/// For a login, the result has the login's digest and expiry.
pub fn authenticate(
    state: &State,
    digest: &[u8; 32],
    now: Timestamp,
) -> Result<Arc<Token>, Denial> {
    let found = state.list::<kind::Token>().find_map(|token| {
        if token.body.digest == *digest {
            return Some(token.clone());
        }

        let login = token
            .extensions
            .logins
            .iter()
            .find(|own| own.digest == *digest)?;
        let mut token = Token::clone(token);
        (token.body.digest, token.body.expires_at) = (login.digest, Some(login.expires_at));
        Some(Arc::new(token))
    });
    let token = found
        .filter(|token| team::is_current(state, token))
        .ok_or(Denial::UnknownToken)?;
    if token.body.expires_at.is_some_and(|end| end <= now) {
        let name = token.name.clone();
        return Err(Denial::Expired { name });
    }
    Ok(token)
}

/// Returns the grant for one of the stacks that `grant` covers.
pub fn narrow(grant: &Grant, stack: &str) -> Result<Grant, Denial> {
    if !grant.covers(stack) {
        let stack = stack.chars().take(100).collect();
        return Err(match grant.stack.clone().unwrap_or_default() {
            list if list.contains(',') => Denial::NotListed { stack, list },
            pattern => Denial::NoMatch { stack, pattern },
        });
    }
    Ok(Grant {
        stack: Some(stack.to_owned()),
        ..grant.clone()
    })
}

/// Decides whether a caller with `grant` may do something that needs `permission` to `target`.
pub fn decide(grant: &Grant, permission: Permission, target: Target<'_>) -> Result<(), Denial> {
    let role = grant.role;
    let required = match permission {
        Permission::Inspect => AccessRole::Discover,
        Permission::Read => AccessRole::Read,
        // A grant without a stack is not confined, so deploying would give it root access.
        Permission::Deploy | Permission::Exec
            if grant.stack.is_some() || role < AccessRole::Deploy =>
        {
            AccessRole::Deploy
        }
        Permission::Deploy | Permission::Exec | Permission::Admin => AccessRole::Admin,
    };
    if role < required {
        return Err(Denial::Role { role, required });
    }
    let Some(own) = &grant.stack else {
        return Ok(());
    };
    if permission == Permission::Exec && !grant.allow.contains(&Allow::Exec) {
        return Err(Denial::NoExec);
    }
    if permission > Permission::Read && grant.pattern().is_some() {
        return Err(Denial::NoSelection {
            pattern: own.clone(),
        });
    }
    match target {
        Target::Own => Ok(()),
        Target::Cluster => Err(Denial::AllStacks { stack: own.clone() }),
        Target::Object(object) => {
            let is_shared = permission == Permission::Inspect && may_use(grant, object);
            if is_shared || object.stack.is_some_and(|stack| grant.covers(stack)) {
                return Ok(());
            }
            Err(Denial::OtherStack { stack: own.clone() })
        }
    }
}

/// Returns whether `--allow` lets the stack's services use `object`. Clients inspect such an object before they deploy.
fn may_use(grant: &Grant, object: Object<'_>) -> bool {
    grant.allow.iter().any(|allow| match (allow, object.kind) {
        (Allow::Network(name), ObjectKind::Network)
        | (Allow::Secret(name), ObjectKind::Secret)
        | (Allow::Config(name), ObjectKind::Config)
        | (Allow::Volume(name), ObjectKind::Volume) => name == object.name,
        _ => false,
    })
}

/// Returns whether responses may contain environments, the content of configs, and the options of drivers.
pub fn sees_secrets(grant: &Grant) -> bool {
    grant.role >= AccessRole::Deploy
}

/// Issues the certificate with which a manager serves `--api-addr` to clients that connect to `host`.
pub fn issue_api_certificate(
    authority: &CertifiedKey,
    host: &str,
    now: Timestamp,
) -> Result<CertifiedKey, AcmeError> {
    Ok(shoal_acme::local::issue_as("Shoal API", authority, host, now)?.0)
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::{Change, Command};
    use shoal_types::{Id, Version, object::TokenState};

    use super::*;

    const PERMISSIONS: [Permission; 5] = [
        Permission::Inspect,
        Permission::Read,
        Permission::Deploy,
        Permission::Exec,
        Permission::Admin,
    ];

    fn grant(role: AccessRole, stack: Option<&str>, allow: &[&str]) -> Grant {
        Grant {
            role,
            stack: stack.map(str::to_owned),
            allow: allow.iter().map(|text| text.parse().unwrap()).collect(),
        }
    }

    fn network(name: &'static str, stack: Option<&'static str>) -> Target<'static> {
        let kind = ObjectKind::Network;
        Target::Object(Object { kind, name, stack })
    }

    /// Returns one character for each of [`PERMISSIONS`]: `y` if it is granted.
    fn granted(grant: &Grant, target: Target<'_>) -> String {
        let mark = |permission| match decide(grant, permission, target) {
            Ok(()) => 'y',
            Err(_) => '-',
        };
        PERMISSIONS.into_iter().map(mark).collect()
    }

    #[test]
    fn each_grant_permits_exactly_its_acts() {
        use AccessRole::{Admin, Deploy, Discover, Read};
        let shop = Some("shop");
        let targets = [
            Target::Cluster,
            Target::Own,
            network("shop_default", shop),
            network("shop_admin_default", Some("shop_admin")),
            network("edge", None),
        ];
        let none = "-----";
        for (grant, expected) in [
            (grant(Admin, None, &[]), ["yyyyy"; 5]),
            (grant(Discover, None, &[]), ["y----"; 5]),
            (grant(Read, None, &[]), ["yy---"; 5]),
            (grant(Deploy, None, &["exec"]), ["yy---"; 5]),
            (grant(Read, shop, &[]), [none, "yy---", "yy---", none, none]),
            (
                grant(Deploy, shop, &["secret=edge"]),
                [none, "yyy--", "yyy--", none, none],
            ),
            (
                grant(Deploy, shop, &["exec", "network=edge"]),
                [none, "yyyy-", "yyyy-", none, "y----"],
            ),
        ] {
            let found = targets.map(|target| granted(&grant, target));
            assert_eq!(found, expected, "{grant:?}");
        }
    }

    #[test]
    fn a_token_is_valid_until_it_expires() {
        let body = TokenState {
            digest: [7; 32],
            grant: Grant::DISCOVER,
            expires_at: Some(Timestamp(100)),
        };
        let token = Token::new(Id::from_random([1; 17]), "ci", body);
        let command = Command {
            at: Timestamp(1),
            changes: vec![Change::create_named(token)],
        };
        let mut state = State::default();
        state.apply(Version(1), &command).unwrap();
        let check = |digest, now| authenticate(&state, &[digest; 32], Timestamp(now)).map(drop);
        assert_eq!(check(7, 99), Ok(()));
        assert_eq!(check(8, 99), Err(Denial::UnknownToken));
        let name = "ci".to_owned();
        assert_eq!(check(7, 100), Err(Denial::Expired { name }));
    }

    #[test]
    fn a_pattern_writes_only_to_the_selected_stack() {
        let pattern = grant(AccessRole::Deploy, Some("pr-*"), &["exec"]);
        let selected = narrow(&pattern, "pr-1").unwrap();
        for (stack, expected) in [
            ("pr-1", ["yy---", "yyyy-"]),
            ("pr-2", ["yy---", "-----"]),
            ("pr-1_x", ["-----"; 2]),
            ("pr-*", ["-----"; 2]),
        ] {
            let found = [&pattern, &selected].map(|own| granted(own, network("", Some(stack))));
            assert_eq!(found, expected, "{stack}");
        }
        assert!(narrow(&pattern, "shop").is_err());
    }
}
