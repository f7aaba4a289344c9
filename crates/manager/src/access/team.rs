//! Maps a verified identity to its access.
//!
//! Each person has one token, which is named after their address. A sign-in adds a login to it. The
//! history, rehearsals and image updates refer to that token, so they outlast a login.

use std::collections::BTreeSet;

use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, Timestamp,
    object::{
        AccessRole, Cluster, Grant, Kind, Token, TokenState, kind,
        team::{GROUP, Login, MAX_NAME, Member, Person, Team, is_address},
    },
};

use crate::ControlError;

/// Applies to the members, and to the people who have signed in.
const MAX_PEOPLE: usize = 1000;
/// A further login ends the oldest one.
const MAX_LOGINS: usize = 32;

type Changes = Result<Vec<Change>, ControlError>;

/// Returns a person's access. An entry for an address takes precedence over the groups, under every
/// address of the account that has signed in with it. `known` are the people who have signed in.
fn grant_of<'a>(
    team: &Team,
    known: impl IntoIterator<Item = (&'a Token, &'a Person)>,
    address: &str,
    person: &Person,
) -> Option<Grant> {
    if let Some(member) = team.members.get(address) {
        return Some(member.grant.clone());
    }

    // At some providers, people can change their own address.
    let is_same = |subject: &String| !subject.is_empty() && *subject == person.subject;
    if team.removed.contains_key(address) || team.removed.values().any(is_same) {
        return None;
    }

    // Only a group admits another address, because losing the old one is how people leave a company.
    let groups = person
        .groups
        .iter()
        .filter_map(|group| team.members.get(&format!("{GROUP}{group}")));
    let of_groups = groups.map(|member| member.grant.clone()).reduce(merge)?;

    let entries = known
        .into_iter()
        .filter(|(_, other)| is_same(&other.subject))
        .filter_map(|(token, _)| team.members.get(&token.name));
    match entries.min_by_key(|member| member.grant.role) {
        Some(member) => Some(member.grant.clone()),
        None => (!team.readded.contains(&person.subject)).then_some(of_groups),
    }
}

/// Combines two grants, without permitting anything that neither of them permits.
fn merge(mut a: Grant, b: Grant) -> Grant {
    if a.role != b.role {
        return std::cmp::max_by_key(a, b, |own| own.role);
    }

    let stacks: BTreeSet<_> = a.stacks().chain(b.stacks()).collect();
    a.stack = (a.stack.is_some() && b.stack.is_some()).then(|| Vec::from_iter(stacks).join(","));
    a.allow.retain(|own| b.allow.contains(own));
    a
}

/// Returns whether the token `id` still has the access with which it has deployed `stack`.
pub(crate) fn still_grants(
    state: &State,
    id: Id<kind::Token>,
    stack: &str,
    used: Option<&Grant>,
) -> bool {
    state
        .get(id)
        .filter(|token| is_current(state, token))
        .is_some_and(|token| {
            let now = &token.body.grant;
            let mut exceptions = used.iter().flat_map(|own| &own.allow);
            token.extensions.person.is_none()
                || now.role == AccessRole::Admin
                || (now.role == AccessRole::Deploy
                    && now.covers(stack)
                    && exceptions.all(|needed| now.allow.iter().any(|own| own.covers(needed))))
        })
}

/// Returns whether the team still gives a person the access in their token.
///
/// Someone who has lost their groups keeps the token, so that their removal can say what they had.
/// A first sign-in can also be committed just after a change that should have prevented it.
pub fn is_current(state: &State, token: &Token) -> bool {
    token.extensions.person.as_ref().is_none_or(|person| {
        state
            .team()
            .and_then(|team| grant_of(team, people(state), &token.name, person))
            .as_ref()
            == Some(&token.body.grant)
    })
}

/// Returns the people who have signed in.
pub fn people(state: &State) -> impl Iterator<Item = (&Token, &Person)> {
    state
        .list::<kind::Token>()
        .filter_map(|token| Some((&**token, token.extensions.person.as_deref()?)))
}

/// Returns the people who have access now, and whose access would differ in the team `new`.
pub fn affected<'a>(state: &'a State, new: &Team) -> Vec<&'a Token> {
    let differs = |(token, person): &(&Token, &Person)| {
        is_current(state, token)
            && grant_of(new, people(state), &token.name, person).as_ref() != Some(&token.body.grant)
    };
    people(state)
        .filter(differs)
        .map(|(token, _)| token)
        .collect()
}

/// Changes the team, and ends the logins of everyone whose access changes with it.
pub(crate) fn update(
    state: &State,
    edit: &dyn Fn(&mut Team) -> Result<(), ControlError>,
) -> Changes {
    let stored = state.cluster().ok_or(ControlError::NoCluster)?;
    let mut cluster = Box::new(Cluster::clone(stored));
    let (old, new) = (&stored.extensions.team, &mut cluster.extensions.team);
    edit(new)?;
    if old == new {
        return Ok(Vec::new());
    }

    // Some providers give an account another subject for each client.
    let registration = |team: &Team| {
        team.provider
            .as_ref()
            .map(|own| (own.issuer.clone(), own.client_id.clone()))
    };
    let has_other_provider = registration(old) != registration(new);
    if has_other_provider {
        new.removed.values_mut().for_each(String::clear);
        new.readded.clear();
    }

    let host = |team: &Team| team.page.as_ref().map(|page| page.host.clone());
    let mut changes = Vec::new();
    for stored in state.list::<kind::Token>() {
        let mut token = Token::clone(stored);
        if let Some(person) = &mut token.extensions.person {
            if new.removed.contains_key(&token.name) {
                changes.push(Change::remove_named(Kind::Token, token.id.erase()));
                continue;
            }
            let grant = grant_of(new, people(state), &token.name, person);
            if has_other_provider {
                person.subject.clear();
            }
            if has_other_provider || grant.as_ref() != Some(&token.body.grant) {
                token.extensions.logins.clear();
            }
            token.body.grant = grant.unwrap_or(token.body.grant);
        }
        // Open tabs keep sending their login to the old name, which a project may now serve.
        if host(old) != host(new) {
            token.extensions.logins.clear();
        }
        changes.extend(replace(stored, token));
    }

    let version = stored.meta.version;
    changes.push(Change::UpdateCluster { version, cluster });
    Ok(changes)
}

pub(crate) fn replace(stored: &Token, new: Token) -> Option<Change> {
    (*stored != new).then(|| Change::update_named(stored.meta.version, new.into()))
}

/// Returns the name under which a member is stored.
pub fn member_name(text: &str) -> Result<String, ControlError> {
    match text.strip_prefix(GROUP) {
        Some(group)
            if (1..=MAX_NAME).contains(&group.len())
                && group.trim() == group
                && !group.contains(char::is_control) =>
        {
            Ok(text.to_owned())
        }
        None if is_address(text) => Ok(text.to_ascii_lowercase()),
        _ => Err(ControlError::invalid(
            "Name",
            format!("a member is one email address, or {GROUP}NAME, with at most {MAX_NAME} bytes"),
        )),
    }
}

/// Without `replaces`, a member keeps the access that they have.
pub fn add(
    team: &mut Team,
    name: &str,
    member: &Member,
    replaces: bool,
) -> Result<(), ControlError> {
    member.grant.validate().map_err(|error| {
        ControlError::invalid(error.field(), error.to_string().replace("stack", "project"))
    })?;
    match team.members.get(name) {
        Some(old) if old.grant == member.grant => return Ok(()),
        Some(_) if !replaces => {
            return Err(ControlError::precondition(format!(
                "{name} is already a member with other access: pass all of the new access with --replace"
            )));
        }
        None if team.members.len() >= MAX_PEOPLE => {
            return Err(ControlError::precondition(format!(
                "the team has {MAX_PEOPLE} members, which is the limit: remove some, or use groups"
            )));
        }
        _ => {}
    }

    let subject = team.removed.remove(name);
    team.readded.extend(subject.filter(|own| !own.is_empty()));
    team.members.insert(name.to_owned(), member.clone());
    Ok(())
}

/// Removes a member, a person whom a group has admitted, or an ordinary token.
pub(crate) fn remove(state: &State, name: &str) -> Changes {
    let token = state.get_by_name::<kind::Token>(name);
    let person = token.and_then(|token| token.extensions.person.as_ref());
    if let (Some(token), None) = (token, person) {
        return Ok(vec![Change::remove_named(Kind::Token, token.id.erase())]);
    }

    update(state, &|team| {
        if team.members.remove(name).is_none()
            && person.is_none()
            && !team.removed.contains_key(name)
        {
            return Err(ControlError::invalid(
                "name",
                "no member, person or token has this name: see shoal team ls",
            ));
        }
        if is_address(name) {
            team.removed
                .entry(name.to_owned())
                .or_insert_with(|| person.map(|own| own.subject.clone()).unwrap_or_default());
        }
        Ok(())
    })
}

/// Returns the changes for a person whom the provider has identified, and whether they may enter.
pub(crate) fn sign_in(
    state: &State,
    address: &str,
    mut person: Person,
    login: Login,
    now: Timestamp,
) -> Result<(Vec<Change>, bool), ControlError> {
    let team = state.team().ok_or(ControlError::NoCluster)?;
    let stored = state.get_by_name::<kind::Token>(address);
    let known = stored.and_then(|token| token.extensions.person.as_deref());
    if known.is_some_and(|known| !known.subject.is_empty() && known.subject != person.subject) {
        return Err(ControlError::precondition(format!(
            "{address} has signed in with another account before: an administrator must remove the address and add it again"
        )));
    }

    person
        .groups
        .retain(|group| team.members.contains_key(&format!("{GROUP}{group}")));
    let Some(grant) = grant_of(team, people(state), address, &person) else {
        let change = stored.zip(known).and_then(|(stored, known)| {
            let mut token = Token::clone(stored);
            token.extensions.logins.clear();
            token.extensions.person = Some(Box::new(Person {
                was_admin: known.was_admin,
                ..person
            }));
            replace(stored, token)
        });
        return Ok((change.into_iter().collect(), false));
    };
    if stored.is_none() && people(state).count() >= MAX_PEOPLE {
        return Err(ControlError::precondition(format!(
            "{MAX_PEOPLE} people have signed in, which is the limit: an administrator must remove some"
        )));
    }
    person.was_admin =
        grant.role == AccessRole::Admin || known.is_some_and(|known| known.was_admin);

    // No text has this digest.
    let body = TokenState {
        digest: [0; 32],
        grant,
        expires_at: None,
    };
    let mut token = stored.map_or_else(
        || Token::new(Id::from_random(rand::random()), address, body.clone()),
        |stored| Token::clone(stored),
    );
    if token.body != body {
        token.extensions.logins.clear();
    }
    (token.body, token.extensions.person) = (body, Some(Box::new(person)));
    add_login(&mut token, login, now);

    let change = match stored {
        Some(stored) => replace(stored, token),
        None => Some(Change::create_named(token)),
    };
    Ok((change.into_iter().collect(), true))
}

pub fn add_login(token: &mut Token, login: Login, now: Timestamp) {
    let logins = &mut token.extensions.logins;
    logins.retain(|own| now < own.expires_at);
    logins.push(login);
    logins.drain(..logins.len().saturating_sub(MAX_LOGINS));
    token.extensions.used_at = Some(now);
}

#[cfg(test)]
mod tests {
    use shoal_types::{Allow, object::team::Creator};

    use super::*;
    use crate::access::{Object, ObjectKind, Permission, Target, decide, narrow};

    fn permits(grant: &Grant, permission: Permission, stack: &str) -> bool {
        let selected = if grant.pattern().is_some() {
            narrow(grant, stack)
        } else {
            Ok(grant.clone())
        };
        let target = Target::Object(Object {
            kind: ObjectKind::Service,
            name: "",
            stack: Some(stack),
        });
        selected
            .and_then(|grant| decide(&grant, permission, target))
            .is_ok()
    }

    #[test]
    fn two_groups_never_permit_more_than_one_of_them() {
        let mut grants = Vec::new();
        for role in AccessRole::ALL {
            for stack in [None, Some("a"), Some("b"), Some("a,c-*")] {
                for allow in [vec![], vec![Allow::Exec]] {
                    grants.push(Grant {
                        role,
                        stack: stack.map(str::to_owned),
                        allow,
                    });
                }
            }
        }
        grants.retain(|grant| grant.validate().is_ok());

        for (a, b) in grants
            .iter()
            .flat_map(|a| grants.iter().map(move |b| (a, b)))
        {
            let both = merge(a.clone(), b.clone());
            assert_eq!(both.validate(), Ok(()));
            for permission in [
                Permission::Inspect,
                Permission::Read,
                Permission::Deploy,
                Permission::Exec,
                Permission::Admin,
            ] {
                for stack in ["a", "b", "c-1", "d"] {
                    let [first, second, merged] =
                        [a, b, &both].map(|own| permits(own, permission, stack));
                    assert!(
                        !merged || first || second,
                        "{a:?} {b:?} {permission:?} {stack}"
                    );
                    if a.role == b.role && permission != Permission::Exec {
                        assert_eq!(merged, first || second);
                    }
                }
            }
        }
    }

    #[test]
    fn a_group_does_not_admit_a_removed_account_under_any_address() {
        let member = |role| Member {
            grant: Grant::of(role),
            creator: Creator::default(),
        };
        let mut team = Team::default();
        add(&mut team, "group:ops", &member(AccessRole::Admin), false).unwrap();
        team.removed.insert("a@x.test".into(), "1".into());
        let role = |team: &Team, address, subject: &str| {
            let person = Person {
                subject: subject.into(),
                groups: ["ops".into()].into(),
                was_admin: false,
            };
            grant_of(team, [], address, &person).map(|grant| grant.role)
        };

        assert_eq!(role(&team, "a@x.test", "2"), None);
        assert_eq!(role(&team, "new@x.test", "1"), None);
        assert_eq!(role(&team, "b@x.test", "2"), Some(AccessRole::Admin));

        add(&mut team, "a@x.test", &member(AccessRole::Read), false).unwrap();
        assert_eq!(role(&team, "a@x.test", "1"), Some(AccessRole::Read));
        assert_eq!(role(&team, "new@x.test", "1"), None);
        assert!(add(&mut team, "a@x.test", &member(AccessRole::Admin), false).is_err());
    }

    #[test]
    fn an_entry_limits_its_account_under_every_address() {
        let member = |role| Member {
            grant: Grant::of(role),
            creator: Creator::default(),
        };
        let person = |subject: &str, group: &str| Person {
            subject: subject.into(),
            groups: [group.into()].into(),
            was_admin: false,
        };
        let mut team = Team::default();
        add(&mut team, "group:ops", &member(AccessRole::Admin), false).unwrap();
        add(&mut team, "a@x.test", &member(AccessRole::Read), false).unwrap();
        let body = TokenState {
            digest: [0; 32],
            grant: Grant::of(AccessRole::Read),
            expires_at: None,
        };
        let token = Token::new(Id::from_random([1; 17]), "a@x.test", body);
        let tied = person("1", "ops");
        let role = |team: &Team, subject, group| {
            grant_of(
                team,
                [(&token, &tied)],
                "new@x.test",
                &person(subject, group),
            )
            .map(|grant| grant.role)
        };

        assert_eq!(role(&team, "1", "ops"), Some(AccessRole::Read));
        assert_eq!(role(&team, "1", "other"), None);
        assert_eq!(role(&team, "2", "ops"), Some(AccessRole::Admin));

        team.readded.insert("1".into());
        assert_eq!(role(&team, "1", "ops"), Some(AccessRole::Read));
    }
}
