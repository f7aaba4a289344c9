use std::time::Duration;

use shoal_types::Timestamp;

use super::{NOW, backup, lost_cluster, new_cluster, recovered, request};
use crate::recovery::lineage;

#[test]
fn a_recovered_cluster_outranks_its_predecessor() {
    let much_later = NOW.after(Duration::from_hours(25)).0;
    let all = [
        backup(1, 0, 10),
        backup(5, 0, 20),
        backup(1, 0, 30),
        backup(1, 0, much_later),
    ];
    let replaced = lineage::predecessors(&recovered(false), &all);
    let choose = |at| lineage::choose(&lineage::heads(&all, at), &replaced);

    assert_eq!(choose(Some(Timestamp(30))), Ok(&all[1]));
    assert!(choose(None).unwrap_err().contains("--cluster"));
}

#[test]
fn a_flag_selects_the_cluster() {
    let all = [backup(1, 0, 10), backup(2, 0, 20), backup(1, 0, 30)];
    let mut request = request(false);

    request.cluster = all[1].cluster.to_string();
    assert_eq!(request.candidates(&new_cluster(), &all), Ok(vec![&all[1]]));
    assert!(request.candidates(&recovered(false), &all).is_err());

    request.cluster = "unknown".to_owned();
    assert!(request.candidates(&new_cluster(), &all).is_err());
}

#[test]
fn another_cluster_causes_a_warning_unless_it_was_replaced_and_has_ended() {
    let all = [
        backup(1, 0, 10),
        backup(5, 0, NOW.0),
        backup(1, 0, NOW.0 + 1),
    ];
    let warns = |lost, count| lineage::warning(&lost, &all[1], &all[..count], None).is_some();

    assert!(warns(lost_cluster(), 2));
    assert!(!warns(recovered(false), 2));
    assert!(warns(recovered(false), 3));
}
