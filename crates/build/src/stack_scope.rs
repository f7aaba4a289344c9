//! Isolates the builds of a client that is limited to one stack.
//!
//! Such a build has its own image names, cached steps and cache mounts. It cannot use the host's network, and the daemon fetches
//! no URL for it. The node's other images are hidden, so a registry must grant each base image.

use serde_json::{Value, json};
use shoal_engine::{
    StepNetwork,
    image::{ImageStore, Reference, private_prefix},
};
use shoal_types::{image::repository_of, metadata};

use crate::{
    error::BuildError,
    request::{Request, StackScope},
    state::key,
};

impl StackScope {
    /// Returns the name under which the node stores the stack's image `name`, or `None` unless `name` is a valid tag.
    pub fn private_name(&self, name: &str) -> Option<String> {
        let reference = Reference::parse(name).ok()?.with_default_tag();
        if reference.digest().is_some() {
            return None;
        }
        let (repository, tag) = (reference.familiar_name(), reference.tag()?);
        let repository = repository.to_lowercase().replace(':', "-");
        Some(format!("{}{repository}:{tag}", private_prefix(&self.stack)))
    }

    /// Returns the name of the local image that `name` means to the stack, if it may use one.
    pub fn local_name(&self, store: &ImageStore, name: &str) -> Option<String> {
        let own = self.private_name(name).filter(|own| store.get(own).is_ok());
        let is_allowed = self.images.iter().any(|image| image == repository_of(name));
        // `REPOSITORY@ID` selects any image, including another stack's project files.
        let has_files = store
            .get(name)
            .is_ok_and(|image| image.files_stack().is_some());
        own.or_else(|| (is_allowed && !has_files).then(|| name.to_owned()))
    }
}

impl Request {
    /// Returns the cache key for `inputs`. Stacks share no keys, because a step can also depend on secrets and cache mounts.
    pub(crate) fn cache_key(&self, inputs: &Value) -> String {
        match &self.scope {
            Some(scope) => key(&json!(["stack", scope.stack, inputs])),
            None => key(inputs),
        }
    }

    /// Returns the name under which the build may look for the image `name` on the node.
    pub(crate) fn local_name(&self, store: &ImageStore, name: &str) -> Option<String> {
        match &self.scope {
            Some(scope) => scope.local_name(store, name),
            None => Some(name.to_owned()),
        }
    }

    /// Refuses the options that reach beyond the build's stack.
    pub(crate) fn check_scope(&self) -> Result<(), BuildError> {
        let is_isolated = matches!(self.network, StepNetwork::Bridge | StepNetwork::None);
        if self.allows_host_network || !is_isolated {
            self.require_admin("choose the network of a build")?;
        }
        if !self.ulimits.is_empty() {
            self.require_admin("set the ulimits of a build")?;
        }
        let has_exception = self.scope.as_ref().is_some_and(|own| own.allows_metadata);
        if metadata::is_requested(&self.labels) && !has_exception {
            self.require_admin("reach the cloud's metadata service without --allow metadata")?;
        }
        Ok(())
    }

    /// Refuses to fetch a URL for a stack, because the daemon would connect from the host's network.
    pub(crate) fn check_fetch(&self) -> Result<(), BuildError> {
        self.require_admin("let the daemon fetch a URL; download it in a RUN step or on the client")
    }

    pub(crate) fn require_admin(&self, action: &str) -> Result<(), BuildError> {
        if self.scope.is_none() {
            return Ok(());
        }
        let message = format!("access denied: a deploy token cannot {action}");
        Err(BuildError::Request(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(stack: &str) -> StackScope {
        StackScope {
            stack: stack.to_owned(),
            images: Vec::new(),
            allows_metadata: false,
        }
    }

    fn request(stack: &str) -> Request {
        Request {
            scope: Some(scope(stack)),
            ..Request::default()
        }
    }

    #[test]
    fn private_names_are_valid_and_differ_between_stacks() {
        let shop = |name: &str| scope("shop").private_name(name);
        assert_eq!(shop("web").unwrap(), "stack.invalid/shop/web:latest");
        assert_eq!(shop("r:5000/a:1").unwrap(), "stack.invalid/shop/r-5000/a:1");
        assert_eq!(shop(&format!("web@sha256:{}", "0".repeat(64))), None);
        let mut names = std::collections::BTreeSet::new();
        for stack in ["shop", "Shop", "shop-a", "shop_a", "shop___a", "shop-_a"] {
            let name = scope(stack).private_name("web").unwrap();
            assert!(Reference::parse(&name).is_ok(), "{name}");
            assert!(names.insert(name));
        }
    }

    #[test]
    fn a_stack_reaches_the_metadata_service_only_with_the_label_and_the_exception() {
        let mut request = request("a");
        assert!(request.blocks_metadata() && !Request::default().blocks_metadata());

        request.labels = [(metadata::LABEL.to_owned(), "allow".to_owned())].into();
        assert!(request.check_scope().is_err());
        request.scope.as_mut().unwrap().allows_metadata = true;
        assert!(request.check_scope().is_ok() && !request.blocks_metadata());
    }

    #[test]
    fn stacks_share_no_cache_keys() {
        let inputs = json!(["run", "make"]);
        let [a, b, none] =
            [request("a"), request("b"), Request::default()].map(|r| r.cache_key(&inputs));
        assert!(a != b && a != none);
        assert_eq!(none, key(&inputs));
    }

    #[test]
    fn a_stack_cannot_choose_a_network() {
        for (network, is_allowed) in [
            (StepNetwork::Bridge, true),
            (StepNetwork::None, true),
            (StepNetwork::Host, false),
            (StepNetwork::Of("db".to_owned()), false),
            (StepNetwork::Container("db".to_owned()), false),
        ] {
            let request = Request {
                network,
                ..request("a")
            };
            assert_eq!(request.check_scope().is_ok(), is_allowed, "{request:?}");
        }
    }
}
