//! Removing images, by Docker's rules (moby `daemon/images/image_delete.go`).
//!
//! The name is removed first. The image is deleted with its last name, followed by untagged parents
//! that nothing else uses. An image that only stopped containers use can be removed by force. They
//! still need its layers and configuration, so it stays in the catalog without names, marked as
//! removed.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    catalog::{Catalog, Change, LookupError},
    digest::ImageId,
    index::IndexError,
    reference::{Reference, familiar_key},
    store::ImageStore,
};

/// One step of a removal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Removed {
    /// This name was removed.
    Untagged(String),
    /// This image was deleted, with any content that nothing else uses.
    Deleted(ImageId),
}

/// A container that uses an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageUser {
    pub container: String,
    pub is_running: bool,
}

/// The options of a removal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Removal {
    /// Also remove names that containers use, and all names of an image at once.
    pub force: bool,
    /// Keep untagged parents that only this image used.
    pub keep_parents: bool,
}

/// A removal failed, and nothing was removed. The messages are Docker's. All errors except `Lookup`
/// are conflicts (409).
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(
        "conflict: unable to remove repository reference {reference:?} (must force) - container {container} is using its referenced image {image}"
    )]
    ReferenceInUse {
        reference: String,
        container: String,
        image: String,
    },
    #[error(
        "conflict: unable to delete {image} (cannot be forced) - image is being used by running container {container}"
    )]
    InUse { image: String, container: String },
    #[error(
        "conflict: unable to delete {image} (must be forced) - image is being used by stopped container {container}"
    )]
    InUseByStopped { image: String, container: String },
    #[error(
        "conflict: unable to delete {image} (must be forced) - image is referenced in multiple repositories"
    )]
    SeveralReferences { image: String },
    #[error(
        "conflict: unable to delete {image} (cannot be forced) - image has dependent child images"
    )]
    HasChildren { image: String },
    #[error("failed to remove the image")]
    Index(#[from] IndexError),
}

impl ImageStore {
    /// Removes a name or an image. `used_by` returns the containers of an image. It is called for the image and its
    /// parents, and no lease is granted from then until the removal is visible.
    pub async fn remove(
        &self,
        name_or_id: &str,
        how: Removal,
        used_by: &(dyn Fn(&ImageId) -> Vec<ImageUser> + Sync),
    ) -> Result<Vec<Removed>, RemoveError> {
        let exclusive = self.inner.leases.begin_removal().await;
        let users = {
            let catalog = self.inner.catalog();
            let mut users = BTreeMap::new();
            let mut next = Some(catalog.find(name_or_id)?.clone());
            while let Some(id) = next {
                next = catalog
                    .stored(&id)
                    .and_then(|image| image.record.parent.clone());
                if users.contains_key(&id) {
                    break;
                }
                // Read the leases first: a lease ends only after `used_by` includes its container.
                let holders = self.inner.leases.holders(&id);
                let mut containers = used_by(&id);
                containers.extend(holders.into_iter().map(|container| ImageUser {
                    container,
                    is_running: true,
                }));
                users.insert(id, containers);
            }
            users
        };
        let name = name_or_id.to_owned();
        self.blocking(move |inner| {
            let removed = inner.update(|catalog| decide(catalog, &name, how, &users))?;
            drop(exclusive);
            inner.sweep();
            Ok(removed)
        })
        .await
    }
}

type Users = BTreeMap<ImageId, Vec<ImageUser>>;

/// Works on a copy of the catalog, so that each step sees the changes of earlier steps.
struct Plan<'a> {
    catalog: Catalog,
    users: &'a Users,
    keep_parents: bool,
    changes: Vec<Change>,
    removed: Vec<Removed>,
}

fn decide(
    catalog: &Catalog,
    name: &str,
    how: Removal,
    users: &Users,
) -> Result<(Vec<Change>, Vec<Removed>), RemoveError> {
    let (id, force) = (catalog.find(name)?.clone(), how.force);
    let mut plan = Plan {
        catalog: catalog.clone(),
        users,
        keep_parents: how.keep_parents,
        changes: Vec::new(),
        removed: Vec::new(),
    };
    let is_single = plan.has_single_reference(&id);
    let user = plan.user(&id, true);
    let key = named_key(catalog, name, &id);
    if let Some(key) = key {
        if !force
            && is_single
            && let Some(container) = user
        {
            return Err(RemoveError::ReferenceInUse {
                reference: familiar_key(&key),
                container,
                image: id.short().to_owned(),
            });
        }
        plan.untag(&key);
        plan.untag_orphaned_digests(&id, &key);
        // The name is always removed. The image is deleted only if it is unused.
        if !plan.has_names(&id) {
            plan.delete(&id, force);
        }
        return Ok((plan.changes, plan.removed));
    }
    let image = || id.short().to_owned();
    if let Some(container) = plan.user(&id, false) {
        return Err(RemoveError::InUse {
            image: image(),
            container,
        });
    }
    if plan.catalog.children_of(&id).next().is_some() {
        return Err(RemoveError::HasChildren { image: image() });
    }
    if let Some(container) = user.filter(|_| !force) {
        return Err(RemoveError::InUseByStopped {
            image: image(),
            container,
        });
    }
    if !is_single && !force {
        return Err(RemoveError::SeveralReferences { image: image() });
    }
    plan.delete(&id, force);
    Ok((plan.changes, plan.removed))
}

/// Returns the catalog key for `name`, unless it is an id.
fn named_key(catalog: &Catalog, name: &str, id: &ImageId) -> Option<String> {
    let reference = Reference::parse(name).ok()?.with_default_tag();
    let key = match reference.digest() {
        Some(digest) => reference.digest_key(digest),
        None => reference.tag_key()?,
    };
    let named = catalog.tag(&key).or_else(|| catalog.digest(&key));
    (named == Some(id)).then_some(key)
}

impl Plan<'_> {
    fn step(&mut self, change: Change) {
        self.catalog.apply(vec![change.clone()]);
        self.changes.push(change);
    }

    /// The short ID of a container that uses the image.
    fn user(&self, id: &ImageId, include_stopped: bool) -> Option<String> {
        let mut users = self.users.get(id)?.iter();
        let user = users.find(|user| user.is_running || include_stopped)?;
        Some(user.container.chars().take(12).collect())
    }

    fn has_names(&self, id: &ImageId) -> bool {
        self.catalog.tags_of(id).next().is_some() || self.catalog.digests_of(id).next().is_some()
    }

    /// Whether the image has one tag and only digests of that repository, or one name of any kind.
    fn has_single_reference(&self, id: &ImageId) -> bool {
        let tags: Vec<&str> = self.catalog.tags_of(id).collect();
        let names = self.catalog.digests_of(id).chain(tags.iter().copied());
        let repositories: BTreeSet<String> = names.map(repository).collect();
        tags.len() <= 1 && repositories.len() <= 1
    }

    fn untag(&mut self, key: &str) {
        let change = if key.contains('@') {
            Change::DropDigest(key.to_owned())
        } else {
            Change::DropTag(key.to_owned())
        };
        self.step(change);
        self.removed.push(Removed::Untagged(familiar_key(key)));
    }

    /// Removes a repository's digests together with its last tag.
    fn untag_orphaned_digests(&mut self, id: &ImageId, key: &str) {
        let gone = repository(key);
        if key.contains('@') || self.catalog.tags_of(id).any(|tag| repository(tag) == gone) {
            return;
        }
        let digests: Vec<String> = self
            .catalog
            .digests_of(id)
            .filter(|digest| repository(digest) == gone)
            .map(str::to_owned)
            .collect();
        for digest in &digests {
            self.untag(digest);
        }
    }

    /// Deletes `id` unless it is in use, and then its unused parents.
    fn delete(&mut self, id: &ImageId, force: bool) {
        if self.user(id, !force).is_some() || self.catalog.children_of(id).next().is_some() {
            return;
        }
        let names: Vec<String> = self
            .catalog
            .tags_of(id)
            .chain(self.catalog.digests_of(id))
            .map(str::to_owned)
            .collect();
        for name in &names {
            self.untag(name);
        }
        let Some(stored) = self.catalog.stored(id).cloned() else {
            return;
        };
        let mut record = stored.record.clone();
        let parent = record.parent.take();
        self.step(if self.user(id, true).is_some() {
            record.removed = true;
            Change::PutImage(record, stored.document.clone())
        } else {
            Change::DropImage(id.clone())
        });
        self.removed.push(Removed::Deleted(id.clone()));
        if let Some(parent) = parent.filter(|_| !self.keep_parents)
            && self.catalog.stored(&parent).is_some()
            && !self.has_names(&parent)
        {
            self.delete(&parent, false);
        }
    }
}

fn repository(key: &str) -> String {
    Reference::parse(key).map_or_else(|_| key.to_owned(), |reference| reference.name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{catalog::ImageRecord, digest::Digest, document::ImageDocument};

    const FORCE: Removal = Removal {
        force: true,
        keep_parents: false,
    };

    fn put(catalog: &mut Catalog, marker: &str, parent: Option<&ImageId>) -> ImageId {
        let raw = format!(
            r#"{{"architecture":"amd64","os":"linux","author":"{marker}","rootfs":{{"type":"layers","diff_ids":[]}}}}"#
        );
        let document = ImageDocument::parse(raw.as_bytes()).unwrap();
        let id = document.id();
        let record = ImageRecord {
            id: id.clone(),
            manifests: Vec::new(),
            parent: parent.cloned(),
            tagged_at: 0,
            cover: None,
            removed: false,
            evictable: false,
            built_for: None,
            deployed_for: None,
        };
        catalog.apply(vec![Change::PutImage(record, document)]);
        id
    }

    fn tag(catalog: &mut Catalog, key: &str, id: &ImageId) {
        catalog.apply(vec![Change::SetTag(key.to_owned(), id.clone())]);
    }

    fn used(id: &ImageId, is_running: bool) -> Users {
        let container = "0123456789abcdef".to_owned();
        Users::from([(
            id.clone(),
            vec![ImageUser {
                container,
                is_running,
            }],
        )])
    }

    fn untagged(name: &str) -> Removed {
        Removed::Untagged(name.to_owned())
    }

    #[test]
    fn removing_the_last_tag_removes_the_image_and_its_digests() {
        let mut catalog = Catalog::default();
        let id = put(&mut catalog, "a", None);
        tag(&mut catalog, "docker.io/library/a:1", &id);
        tag(&mut catalog, "docker.io/library/a:2", &id);
        let digest = format!("docker.io/library/a@{}", Digest::of(b"m"));
        catalog.apply(vec![Change::SetDigest(digest.clone(), id.clone())]);
        let (changes, removed) =
            decide(&catalog, "a:1", Removal::default(), &Users::new()).unwrap();
        assert_eq!(removed, [untagged("a:1")]);
        catalog.apply(changes);
        let (changes, removed) =
            decide(&catalog, "a:2", Removal::default(), &Users::new()).unwrap();
        let familiar = format!("a@{}", Digest::of(b"m"));
        assert_eq!(
            removed,
            [untagged("a:2"), untagged(&familiar), Removed::Deleted(id)]
        );
        catalog.apply(changes);
        assert_eq!(catalog.stored_images().count(), 0);
    }

    #[test]
    fn removing_an_image_with_several_names_needs_force() {
        let mut catalog = Catalog::default();
        let id = put(&mut catalog, "a", None);
        tag(&mut catalog, "docker.io/library/a:1", &id);
        tag(&mut catalog, "quay.io/b:1", &id);
        let error = decide(&catalog, id.short(), Removal::default(), &Users::new()).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!(
                "conflict: unable to delete {} (must be forced) - image is referenced in multiple repositories",
                id.short()
            )
        );
        let (_, removed) = decide(&catalog, id.short(), FORCE, &Users::new()).unwrap();
        assert_eq!(
            removed,
            [
                untagged("a:1"),
                untagged("quay.io/b:1"),
                Removed::Deleted(id)
            ]
        );
    }

    #[test]
    fn forcibly_removing_the_image_of_a_running_container_only_untags_it() {
        let mut catalog = Catalog::default();
        let id = put(&mut catalog, "a", None);
        tag(&mut catalog, "docker.io/library/a:1", &id);
        let users = used(&id, true);
        let error = decide(&catalog, "a:1", Removal::default(), &users)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("\"a:1\" (must force) - container 0123456789ab is using"),
            "{error}"
        );
        assert!(matches!(
            decide(&catalog, id.as_str(), FORCE, &users),
            Err(RemoveError::InUse { .. })
        ));
        let (changes, removed) = decide(&catalog, "a:1", FORCE, &users).unwrap();
        assert_eq!(removed, [untagged("a:1")]);
        catalog.apply(changes);
        assert!(catalog.stored(&id).is_some());
    }

    #[test]
    fn untagged_parent_images_are_removed_with_their_last_child_image() {
        let mut catalog = Catalog::default();
        let base = put(&mut catalog, "base", None);
        let middle = put(&mut catalog, "middle", Some(&base));
        let top = put(&mut catalog, "top", Some(&middle));
        tag(&mut catalog, "docker.io/library/base:1", &base);
        tag(&mut catalog, "docker.io/library/top:1", &top);
        let error = decide(&catalog, middle.as_str(), FORCE, &Users::new()).unwrap_err();
        assert!(matches!(error, RemoveError::HasChildren { .. }));
        let (_, removed) = decide(&catalog, "top:1", Removal::default(), &Users::new()).unwrap();
        assert_eq!(
            removed,
            [
                untagged("top:1"),
                Removed::Deleted(top.clone()),
                Removed::Deleted(middle)
            ]
        );
        let alone = Removal {
            keep_parents: true,
            ..Removal::default()
        };
        let (_, removed) = decide(&catalog, "top:1", alone, &Users::new()).unwrap();
        assert_eq!(removed, [untagged("top:1"), Removed::Deleted(top)]);
    }

    #[test]
    fn a_stopped_container_keeps_its_image_after_a_forced_rmi() {
        let mut catalog = Catalog::default();
        let id = put(&mut catalog, "a", None);
        tag(&mut catalog, "docker.io/library/a:1", &id);
        let users = used(&id, false);
        assert!(matches!(
            decide(&catalog, id.as_str(), Removal::default(), &users),
            Err(RemoveError::InUseByStopped { .. })
        ));
        for name in ["a:1", id.as_str()] {
            let (changes, removed) = decide(&catalog, name, FORCE, &users).unwrap();
            assert_eq!(removed, [untagged("a:1"), Removed::Deleted(id.clone())]);
            let mut after = catalog.clone();
            after.apply(changes);
            assert!(after.image(&id).unwrap().is_removed);
            let (changes, _) =
                decide(&after, id.as_str(), Removal::default(), &Users::new()).unwrap();
            after.apply(changes);
            assert!(after.stored(&id).is_none());
        }
    }
}
