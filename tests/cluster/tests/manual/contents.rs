//! Checks that readers can find every page of the manual.

use cluster_tests::Manual;

#[test]
fn every_manual_page_is_listed_in_the_index_and_the_sidebar() {
    let manual = Manual::read().unwrap();

    for index in ["docs/README.md", "docs/SUMMARY.md"] {
        let missing = manual.missing_from(index);
        assert!(missing.is_empty(), "{index} lacks links to {missing:?}");
    }
}

#[test]
fn the_readme_and_the_upgrade_guide_stay_short() {
    let manual = Manual::read().unwrap();

    for (page, limit) in [("README.md", 900), ("docs/upgrade.md", 2000)] {
        let words = manual.page(page).split_whitespace().count();
        assert!(words <= limit, "{page} has {words} words");
    }
}

#[test]
fn the_readme_introduction_shows_how_to_run_and_test_shoal() {
    let manual = Manual::read().unwrap();

    let (introduction, _) = manual.page("README.md").split_once("\n## ").unwrap();
    for command in ["$ deploy/quickstart.sh", "$ tests/run.sh"] {
        assert!(introduction.contains(command), "{command} is missing");
    }
}
