//! The stored form of subnets. `ipnet` encodes them differently, and released layouts are frozen.

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct StoredNet<A> {
    pub(super) addr: A,
    pub(super) prefix: u8,
}

#[cfg(test)]
mod tests {
    use crate::spec::{Ipv4Net, Ipv6Net};

    #[test]
    fn the_json_of_subnets_does_not_change() {
        let json = r#"[{"addr":"10.1.2.0","prefix":24},{"addr":"fd01::","prefix":64}]"#;
        let (v4, v6): (Ipv4Net, Ipv6Net) = serde_json::from_str(json).unwrap();
        assert_eq!(format!("{v4} {v6}"), "10.1.2.0/24 fd01::/64");
        assert_eq!(serde_json::to_string(&(v4, v6)).unwrap(), json);
    }
}
