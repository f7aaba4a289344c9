//! The tests that `docs/comparison.md` names.

use std::fs;

#[test]
fn every_claim_on_the_comparison_page_refers_to_an_existing_test() {
    let read = |path: &str| {
        let path = format!("{}/{path}", env!("CARGO_MANIFEST_DIR"));
        fs::read_to_string(&path).expect(&path)
    };
    let page = read("../../docs/comparison.md");
    let (_, table) = page.split_once("| claim | test |\n|---|---|\n").unwrap();
    let rows: Vec<&str> = table.lines().take_while(|row| !row.is_empty()).collect();
    assert!(!rows.is_empty());
    for row in rows {
        let name = row.rsplit('`').nth(1).expect(row);
        let (module, test) = name.rsplit_once("::").expect(row);
        let (parent, module, file) = match module.split_once("::") {
            Some((subject, module)) => (
                format!("{subject}/mod"),
                module,
                format!("{subject}/{module}"),
            ),
            None => ("main".to_owned(), module, format!("{module}/mod")),
        };
        let parent = read(&format!("tests/{parent}.rs"));
        assert!(parent.contains(&format!("mod {module};")), "{row}");

        let source = read(&format!("tests/{file}.rs"));
        let (before, _) = source.split_once(&format!("\nfn {test}()")).expect(row);
        let attributes = before.rsplit("\n\n").next().unwrap();
        assert!(attributes.contains("#[test]"), "{row}");
    }
}
