use shoal_types::{object::Node, spec::Constraint};

use super::{add_node, lost_cluster, new_cluster};
use crate::{
    recovery::nodes,
    testing::{node, node_id},
};

fn server(number: u32, tier: Option<&str>, replaced: &[&Node]) -> Node {
    let mut node = node(number);
    node.description.hostname = format!("n{number}");
    node.status.addr = format!("10.0.{number}.1");
    node.spec
        .labels
        .extend(tier.map(|tier| ("tier".to_owned(), tier.to_owned())));
    node.spec.labels = nodes::labels(&new_cluster(), &node, replaced);
    node
}

#[test]
fn a_successor_meets_exactly_the_constraints_of_its_predecessors() {
    let (db, web, plain) = (
        server(1, Some("db"), &[]),
        server(2, Some("web"), &[]),
        server(3, None, &[]),
    );
    let conditions = [
        ("node.id", db.id.as_str()),
        ("node.hostname", "N1"),
        ("node.hostname", "n3"),
        ("node.ip", "10.0.2.1"),
        ("node.ip", "10.0.1.0/24"),
        ("node.labels.tier", "db"),
        ("node.labels.tier", "web"),
    ];

    for replaced in [
        &[&db][..],
        &[&db, &web],
        &[&db, &plain],
        &[&db, &web, &plain],
    ] {
        let first = server(5, None, replaced);
        let second = server(6, None, &[&first]);
        for ((key, value), operator) in conditions.iter().flat_map(|own| [(own, "=="), (own, "!=")])
        {
            let constraint = Constraint::parse(&format!("{key}{operator}{value}")).unwrap();
            let expected = replaced.iter().any(|old| constraint.matches(old));
            for new in [&first, &second] {
                assert_eq!(
                    constraint.matches(new),
                    expected,
                    "{constraint:?} {:?}",
                    new.spec.labels
                );
            }
        }
        assert!(
            Constraint::parse("node.hostname==n5")
                .unwrap()
                .matches(&second)
        );
    }
}

#[test]
fn the_operator_can_choose_a_successor() {
    let (lost, mut state) = (lost_cluster(), new_cluster());
    add_node(&mut state, 6);
    let resolve =
        |old: String| nodes::resolve(&lost, &state, &[(old, node_id(5).to_string())].into());

    let mapping = nodes::map(&lost, &state, &resolve(node_id(2).to_string()).unwrap());
    assert_eq!(
        mapping,
        [(node_id(1), node_id(6)), (node_id(2), node_id(5))].into()
    );
    assert!(resolve("typo".to_owned()).is_err());
}

#[test]
fn removing_a_label_removes_its_inherited_values() {
    let old = server(
        5,
        None,
        &[&server(1, Some("db"), &[]), &server(2, None, &[])],
    );
    let mut new = old.clone();
    new.spec.labels.remove("tier");

    nodes::drop_overridden(&old.spec, &mut new.spec);
    assert!(
        !Constraint::parse("node.labels.tier==db")
            .unwrap()
            .matches(&new)
    );
}
