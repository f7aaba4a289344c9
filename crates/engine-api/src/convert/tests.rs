//! Tests the conversion of requests from Docker's CLI, and of networks.

use super::*;
use crate::wire::{self, json};

#[test]
fn the_api_can_parse_network_and_swarm_requests_from_the_docker_cli() {
    let network: wire::NetworkCreate =
        json::from_slice(include_bytes!("../../testdata/03_networks_create.json")).unwrap();
    let spec = network_spec(network).unwrap();
    assert!(spec.is_encrypted());
    assert_eq!((spec.name.as_str(), spec.attachable), ("ov", true));
    assert_eq!(spec.ipam.subnet, Some("10.5.0.0/24".parse().unwrap()));

    let init: wire::InitRequest =
        json::from_slice(include_bytes!("../../testdata/05_swarm_init.json")).unwrap();
    assert_eq!(
        (init.listen_addr.as_str(), init.subnet_size),
        ("0.0.0.0:2377", 24)
    );
}

#[test]
fn ignored_network_settings_produce_a_warning() {
    let made = |driver: &str, attachable, options: &[(&str, &str)]| {
        let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        let request = wire::NetworkCreate {
            name: "n".into(),
            driver: driver.into(),
            attachable,
            options: options.collect(),
            ..wire::NetworkCreate::default()
        };
        let warning = super::network_warnings(&request);
        network_spec(request).map(|spec| (spec.driver.clone(), spec.mtu(), warning))
    };
    let overlay = "overlay".to_owned();
    let mtu = shoal_types::spec::NetworkSpec::MTU;
    assert_eq!(
        made("overlay", false, &[(mtu, "1400")]).unwrap(),
        (overlay.clone(), Some(1400), String::new())
    );
    assert_eq!(
        made("overlay", false, &[(mtu, "0")]).unwrap(),
        (overlay.clone(), None, String::new())
    );
    for driver in ["", "bridge"] {
        let (driver, mtu, warning) = made(driver, true, &[("color", "blue")]).unwrap();
        assert_eq!((driver, mtu), (overlay.clone(), None));
        for part in ["spans the swarm", "no option color"] {
            assert!(warning.contains(part), "{part}: {warning}");
        }
    }
    for wrong in ["-1", "67", "65536", "x", ""] {
        let error = made("overlay", false, &[(mtu, wrong)]).unwrap_err();
        assert!(error.to_string().contains("invalid MTU value"), "{error}");
    }
    assert!(made("macvlan", false, &[]).is_err());
}
