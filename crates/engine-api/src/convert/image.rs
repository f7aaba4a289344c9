//! Converts images to Docker's JSON.

use std::collections::BTreeMap;

use shoal_api_types::convert::signed;
use shoal_engine::{
    clock::from_jiff,
    image::{DistributionInfo, Image},
    image_config, image_labels,
};
use shoal_types::{Timestamp, spec::HealthCheck};

use crate::wire;

pub(crate) fn distribution(found: DistributionInfo) -> wire::Distribution {
    let platforms = found.platforms.into_iter().map(|p| wire::OciPlatform {
        architecture: p.architecture,
        os: p.os,
        variant: p.variant.unwrap_or_default(),
        ..wire::OciPlatform::default()
    });
    wire::Distribution {
        descriptor: wire::Descriptor {
            media_type: found.descriptor.media_type,
            digest: found.descriptor.digest.to_string(),
            size: signed(found.descriptor.size),
        },
        platforms: Some(platforms.collect()),
        is_cluster_image: false,
    }
}

pub(crate) fn image_created(image: &Image) -> Timestamp {
    image.created.map_or(Timestamp::EPOCH, from_jiff)
}

pub(crate) fn image_summary(image: &Image, containers: usize) -> wire::ImageSummary {
    wire::ImageSummary {
        containers: i64::try_from(containers).unwrap_or(-1),
        created: image_created(image).0.div_euclid(1_000_000_000),
        id: image.id.to_string(),
        labels: Some(image_labels(Some(image))).filter(|labels| !labels.is_empty()),
        parent_id: String::new(),
        repo_digests: image.repo_digests.clone(),
        repo_tags: image.repo_tags.clone(),
        shared_size: -1,
        size: signed(image.size),
        virtual_size: 0,
    }
}

pub(crate) fn image_inspect(image: &Image, storage_driver: &str) -> wire::ImageInspect {
    let (document, docker, config) = (
        image.config.oci(),
        image.config.docker(),
        image_config(Some(image)),
    );
    let some = |list: Option<&Vec<String>>| list.filter(|list| !list.is_empty()).cloned();

    wire::ImageInspect {
        id: image.id.to_string(),
        repo_tags: image.repo_tags.clone(),
        repo_digests: image.repo_digests.clone(),
        parent: image
            .parent
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        comment: docker.comment.clone().unwrap_or_default(),
        created: image_created(image).into(),
        author: document.author().clone().unwrap_or_default(),
        config: wire::ImageConfig {
            user: config.user().clone().unwrap_or_default(),
            exposed_ports: set(config.exposed_ports().as_deref().unwrap_or_default()),
            env: Some(config.env().clone().unwrap_or_default()),
            cmd: some(config.cmd().as_ref()),
            healthcheck: image_health_check(image),
            volumes: some(config.volumes().as_ref()).as_deref().map(set),
            working_dir: config.working_dir().clone().unwrap_or_default(),
            entrypoint: some(config.entrypoint().as_ref()),
            on_build: some(Some(&docker.on_build)),
            labels: Some(image_labels(Some(image))).filter(|labels| !labels.is_empty()),
            stop_signal: config.stop_signal().clone().unwrap_or_default(),
            shell: docker.shell.clone().unwrap_or_default(),
            ..wire::ImageConfig::default()
        },
        architecture: document.architecture().to_string(),
        variant: document.variant().clone().unwrap_or_default(),
        os: document.os().to_string(),
        size: signed(image.size),
        graph_driver: wire::DriverData {
            data: None,
            name: storage_driver.to_owned(),
        },
        metadata: wire::ImageMetadata {
            last_tag_time: image
                .tagged_at
                .map(|at| from_jiff(at).into())
                .unwrap_or_default(),
        },
        root_fs: wire::RootFs {
            kind: "layers".to_owned(),
            layers: image.diff_ids().iter().map(ToString::to_string).collect(),
        },
        ..wire::ImageInspect::default()
    }
}

pub(crate) fn image_health_check(image: &Image) -> Option<wire::HealthConfig> {
    let check = image.config.docker().healthcheck.as_ref()?;
    Some(shoal_api_types::convert::health_check(&HealthCheck {
        test: check.test.clone(),
        interval: check.interval,
        timeout: check.timeout,
        start_period: check.start_period,
        start_interval: check.start_interval,
        retries: check.retries,
    }))
}

/// Lists the build steps, newest first. Only the newest has an ID, because the others are not stored as images.
pub(crate) fn image_history(image: &Image) -> Vec<wire::History> {
    let steps = image.history.iter().rev().map(|step| wire::History {
        id: "<missing>".to_owned(),
        comment: step.comment.clone(),
        created: step
            .created
            .map_or(0, |at| from_jiff(at).0.div_euclid(1_000_000_000)),
        created_by: step.created_by.clone(),
        size: signed(step.size),
        ..wire::History::default()
    });
    let mut steps: Vec<_> = steps.collect();
    if let Some(newest) = steps.first_mut() {
        newest.id = image.id.to_string();
        newest.tags = Some(image.repo_tags.clone()).filter(|tags| !tags.is_empty());
    }
    steps
}

/// Encodes a set as Go does: a map with empty objects as values.
pub(crate) fn set(list: &[String]) -> BTreeMap<String, wire::Empty> {
    let empty = |item: &String| (item.clone(), wire::Empty::default());
    list.iter().map(empty).collect()
}
