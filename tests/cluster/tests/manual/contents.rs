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
fn readme_has_at_most_900_words() {
    let manual = Manual::read().unwrap();

    let words = manual.page("README.md").split_whitespace().count();
    assert!(words <= 900, "README.md has {words} words");
}

#[test]
fn the_readme_introduction_shows_how_to_run_and_test_shoal() {
    let manual = Manual::read().unwrap();

    let (introduction, _) = manual.page("README.md").split_once("\n## ").unwrap();
    for command in ["$ deploy/quickstart.sh", "$ tests/run.sh"] {
        assert!(introduction.contains(command), "{command} is missing");
    }
}
