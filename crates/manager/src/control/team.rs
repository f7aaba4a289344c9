//! Commits the decisions of [`crate::access::team`].

use std::{
    net::Ipv4Addr,
    sync::atomic::{AtomicBool, Ordering},
};

use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    Id,
    object::{
        AnyNamed, Kind, Token, kind,
        team::{Login, Person, Provider, Team},
    },
    spec::Route,
};

use super::{error::ControlError, handle::Control, routes::check_secret};
use crate::{access::team, backups::commit};

type Edit<'a, T> = &'a (dyn Fn(&mut T) -> Result<(), ControlError> + Sync);

impl Control {
    pub async fn update_team(&self, edit: Edit<'_, Team>) -> Result<(), ControlError> {
        self.basis().await?;
        commit(&self.store, &|state| team::update(state, edit)).await
    }

    /// Serves the web page at `host`. `certificate` is the name of a secret, or empty.
    pub async fn set_page(&self, host: &str, certificate: &str) -> Result<(), ControlError> {
        let page = page_route(&*self.basis().await?, host, certificate)?;
        // Logins pin the authority.
        self.api_authority().await?;
        self.update_team(&|team| {
            team.page = Some(page.clone());
            Ok(())
        })
        .await
    }

    pub async fn remove_member(&self, name: &str) -> Result<(), ControlError> {
        self.basis().await?;
        commit(&self.store, &|state| team::remove(state, name)).await
    }

    /// Adds a login for a person whom `provider` has identified. Returns `false` if they are refused.
    pub async fn sign_in(
        &self,
        provider: &Provider,
        address: &str,
        person: &Person,
        login: Login,
    ) -> Result<bool, ControlError> {
        self.basis().await?;
        let is_admitted = AtomicBool::new(false);
        commit(&self.store, &|state| {
            if state.page_route().is_none()
                || state.team().and_then(|team| team.provider.as_ref()) != Some(provider)
            {
                return Err(ControlError::precondition(
                    "the settings of the sign-in have just changed: try again",
                ));
            }
            let (changes, verdict) =
                team::sign_in(state, address, person.clone(), login, clock::now())?;
            is_admitted.store(verdict, Ordering::Relaxed);
            Ok(changes)
        })
        .await?;
        Ok(is_admitted.into_inner())
    }

    pub async fn update_token(
        &self,
        id: Id<kind::Token>,
        edit: Edit<'_, Token>,
    ) -> Result<(), ControlError> {
        self.basis().await?;
        commit(&self.store, &|state| {
            let stored = state
                .get(id)
                .ok_or_else(|| ControlError::not_found(Kind::Token, id))?;
            let mut token = Token::clone(stored);
            edit(&mut token)?;
            Ok(team::replace(stored, token).into_iter().collect())
        })
        .await
    }
}

fn page_route(state: &State, host: &str, certificate: &str) -> Result<Route, ControlError> {
    let is_name = host
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        && host.parse::<Ipv4Addr>().is_err();
    let route = Route::parse("", &format!("{host}:443"))
        .ok()
        .filter(|_| is_name);
    let mut route = route.ok_or_else(|| {
        ControlError::invalid(
            "Host",
            "the page needs a host name without a port or a path, such as shoal.example.com",
        )
    })?;

    if !certificate.is_empty() {
        let secret = state
            .get_by_name::<kind::Secret>(certificate)
            .ok_or_else(|| ControlError::not_found(Kind::Secret, certificate))?;
        route.cert = Some(secret.name.clone());
        check_secret(&route, secret)?;
    }
    state
        .check_page(&route)
        .map_err(ControlError::precondition)?;
    Ok(route)
}

pub(super) fn validate_removal(state: &State, object: &AnyNamed) -> Result<(), ControlError> {
    let used = state.page_route().and_then(|page| page.cert.as_deref());
    if matches!(object, AnyNamed::Secret(_)) && !object.is_replaced() && used == Some(object.name())
    {
        return Err(ControlError::precondition(format!(
            "secret {} is the certificate of the web page: change that with shoal team enable",
            object.name()
        )));
    }
    Ok(())
}
