//! Access tokens, and the access that they grant.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use strum::{Display, IntoStaticStr};

use crate::{Allow, Timestamp, spec::check_stack_name};

/// The maximum number of entries in [`Grant::allow`].
const MAX_ALLOW: usize = 64;
/// Leaves room for the names of a branch and a service.
const MAX_PREFIX: usize = 50;
/// The maximum number of names and patterns in [`Grant::stack`].
const MAX_STACKS: usize = 200;

/// The role of an API client. Each role includes the roles before it.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    IntoStaticStr,
    Display,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "kebab-case")]
pub enum AccessRole {
    /// Lists and inspects objects, and reads events and metrics.
    #[default]
    Discover,
    /// Also reads logs and usage history.
    Read,
    /// Also changes one stack.
    Deploy,
    /// Equivalent to root on every node.
    Admin,
}

impl AccessRole {
    pub const ALL: [Self; 4] = [Self::Discover, Self::Read, Self::Deploy, Self::Admin];

    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl FromStr for AccessRole {
    type Err = InvalidGrant;

    fn from_str(text: &str) -> Result<Self, InvalidGrant> {
        let found = Self::ALL.into_iter().find(|role| role.as_str() == text);
        found.ok_or(InvalidGrant::UnknownRole)
    }
}

/// The access that a client has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub role: AccessRole,
    /// The only stack that the client can see and change. `None` means all stacks. A token may
    /// have a pattern such as `pr-*`, or a comma-separated list of names and patterns, from which
    /// each request selects one stack.
    pub stack: Option<String>,
    /// The exceptions to the restrictions of the deploy role.
    pub allow: Vec<Allow>,
}

/// The hyphen keeps `pr*` from matching `production`.
fn is_pattern(text: &str) -> bool {
    let prefix = text.strip_suffix("-*");
    prefix.is_some_and(|prefix| prefix.len() <= MAX_PREFIX && check_stack_name(prefix).is_ok())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidGrant {
    #[error("the role must be discover, read, deploy or admin")]
    UnknownRole,
    #[error("the deploy role needs a stack: add --stack NAME")]
    MissingStack,
    #[error("the admin role cannot be limited to a stack: remove --stack, or use the deploy role")]
    AdminWithStack,
    #[error(
        "the stack name must have 1 to 100 letters, digits, '-' and '_', with a letter or digit at both ends"
    )]
    StackName,
    #[error(
        "a stack pattern must be a name of at most {MAX_PREFIX} characters followed by \"-*\", such as 'pr-*'"
    )]
    Pattern,
    #[error("--allow applies only to the deploy role")]
    AllowWithoutDeploy,
    #[error("a token can have at most {MAX_ALLOW} values of --allow")]
    TooManyAllowed,
    #[error("a token can have at most {MAX_STACKS} stacks: use a pattern such as 'acme-*'")]
    TooManyStacks,
}

impl InvalidGrant {
    /// Returns the name of the invalid field in the API.
    pub fn field(self) -> &'static str {
        match self {
            Self::UnknownRole => "Role",
            Self::MissingStack
            | Self::AdminWithStack
            | Self::StackName
            | Self::Pattern
            | Self::TooManyStacks => "Stack",
            Self::AllowWithoutDeploy | Self::TooManyAllowed => "Allow",
        }
    }
}

impl Grant {
    pub const ADMIN: Self = Self::of(AccessRole::Admin);
    pub const DISCOVER: Self = Self::of(AccessRole::Discover);

    /// Returns the grant of `role` for all stacks.
    pub const fn of(role: AccessRole) -> Self {
        Self {
            role,
            stack: None,
            allow: Vec::new(),
        }
    }

    /// Returns the pattern or the list, if the grant has one instead of a single stack.
    pub fn pattern(&self) -> Option<&str> {
        self.stack
            .as_deref()
            .filter(|stack| stack.contains(['*', ',']))
    }

    /// Returns the grant's names and patterns.
    pub fn stacks(&self) -> impl Iterator<Item = &str> {
        self.stack.iter().flat_map(|list| list.split(','))
    }

    /// Returns whether `stack` is one of the grant's stacks, or matches one of its patterns.
    ///
    /// `*` matches no underscore and no capital letter. The names of objects ignore case and start
    /// with `STACK_`, so two matching stacks can never want the same name.
    pub fn covers(&self, stack: &str) -> bool {
        let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        self.stacks().any(|own| match own.strip_suffix('*') {
            None => own == stack,
            Some(prefix) => stack
                .strip_prefix(prefix)
                .is_some_and(|rest| rest.bytes().all(is_plain) && check_stack_name(stack).is_ok()),
        })
    }

    pub fn validate(&self) -> Result<(), InvalidGrant> {
        let invalid = self
            .stacks()
            .find(|own| check_stack_name(own).is_err() && !is_pattern(own));
        match (self.role, &self.stack) {
            (AccessRole::Deploy, None) => Err(InvalidGrant::MissingStack),
            (AccessRole::Admin, Some(_)) => Err(InvalidGrant::AdminWithStack),
            _ if self.stacks().count() > MAX_STACKS => Err(InvalidGrant::TooManyStacks),
            _ if let Some(stack) = invalid => Err(if stack.contains(['*', '?', '[']) {
                InvalidGrant::Pattern
            } else {
                InvalidGrant::StackName
            }),
            (AccessRole::Deploy, _) if self.allow.len() > MAX_ALLOW => {
                Err(InvalidGrant::TooManyAllowed)
            }
            (role, _) if role != AccessRole::Deploy && !self.allow.is_empty() => {
                Err(InvalidGrant::AllowWithoutDeploy)
            }
            _ => Ok(()),
        }
    }
}

/// The body of a [`Token`](super::Token). The token's text is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenState {
    /// The SHA-256 of the token.
    pub digest: [u8; 32],
    pub grant: Grant,
    /// `None` if the token does not expire.
    pub expires_at: Option<Timestamp>,
}

impl TokenState {
    /// The lifetime of an administrator's token whose creator names none.
    pub const ADMIN_LIFETIME: std::time::Duration = std::time::Duration::from_hours(90 * 24);
    /// How long before its expiry the users of a token are told.
    pub const EXPIRY_NOTICE: std::time::Duration = std::time::Duration::from_hours(14 * 24);

    /// Returns whether the token is valid, but for less than [`Self::EXPIRY_NOTICE`].
    pub fn expires_soon(&self, now: Timestamp) -> bool {
        self.expires_at
            .is_some_and(|end| now < end && end <= now.after(Self::EXPIRY_NOTICE))
    }
}

#[cfg(test)]
mod tests {
    use super::{AccessRole::*, InvalidGrant::*, *};

    #[test]
    fn a_grant_needs_the_options_of_its_role() {
        for (role, stack, allowed, expected) in [
            (Admin, None, 0, Ok(())),
            (Read, None, 0, Ok(())),
            (Discover, Some("shop"), 0, Ok(())),
            (Deploy, Some("shop"), MAX_ALLOW, Ok(())),
            (Deploy, Some("pr-*"), 0, Ok(())),
            (Deploy, Some("shop,pr-*,blog"), 0, Ok(())),
            (Deploy, Some("shop,"), 0, Err(StackName)),
            (Deploy, Some("shop,*"), 0, Err(Pattern)),
            (Deploy, Some("*"), 0, Err(Pattern)),
            (Deploy, Some("pr*"), 0, Err(Pattern)),
            (Deploy, Some("pr_*"), 0, Err(Pattern)),
            (Deploy, Some("*-pr"), 0, Err(Pattern)),
            (Deploy, Some("pr-*-*"), 0, Err(Pattern)),
            (Deploy, Some("pr-?"), 0, Err(Pattern)),
            (Deploy, None, 0, Err(MissingStack)),
            (Admin, Some("shop"), 0, Err(AdminWithStack)),
            (Read, Some(""), 0, Err(StackName)),
            (Deploy, Some("a/b"), 0, Err(StackName)),
            (Read, Some("shop"), 1, Err(AllowWithoutDeploy)),
            (Deploy, Some("shop"), MAX_ALLOW + 1, Err(TooManyAllowed)),
        ] {
            let grant = Grant {
                role,
                stack: stack.map(str::to_owned),
                allow: vec![Allow::Exec; allowed],
            };
            assert_eq!(grant.validate(), expected, "{role} {stack:?} {allowed}");
        }
    }

    #[test]
    fn a_pattern_covers_only_names_that_cannot_collide() {
        let grant = Grant {
            stack: Some("pr-*".to_owned()),
            ..Grant::of(Deploy)
        };
        assert!(grant.covers("pr-1") && grant.covers("pr-fix-login"));
        for other in [
            "", "pr", "pr-", "pr-*", "prod", "pr-1_x", "pr-A", "PR-1", "pr-1/a",
        ] {
            assert!(!grant.covers(other), "{other}");
        }
    }

    #[test]
    fn a_list_covers_each_of_its_entries_and_nothing_else() {
        let grant = Grant {
            stack: Some("shop,pr-*,blog".to_owned()),
            ..Grant::of(Deploy)
        };
        for stack in ["shop", "pr-1", "blog"] {
            assert!(grant.covers(stack), "{stack}");
        }
        for stack in ["", "shop2", "pr-*", "shop,blog", "shop,pr-*,blog"] {
            assert!(!grant.covers(stack), "{stack}");
        }
    }
}
