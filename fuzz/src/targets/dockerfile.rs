//! Dockerfiles, before variables are expanded.

#[path = "../../../crates/build/src/parse/mod.rs"]
mod parser;

use self::parser::{Dockerfile, Instruction, Kind, parse_one};

pub fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(input) + "\n";
    let line_count = u32::try_from(text.lines().count()).unwrap();
    let file = match Dockerfile::parse(&text) {
        Ok(file) => file,
        Err(error) => {
            assert!(error.lines.last <= line_count);
            return;
        }
    };

    let mut previous = 0;
    for Instruction { lines, kind, .. } in instructions(&file) {
        assert!(previous < lines.first && lines.first <= lines.last && lines.last <= line_count);
        previous = lines.last;

        if let Kind::Onbuild(trigger) = kind {
            let kind = parse_one(trigger).unwrap().kind;
            let is_forbidden = matches!(
                kind,
                Kind::Onbuild(_) | Kind::From { .. } | Kind::Maintainer(_)
            );
            assert!(!is_forbidden, "{kind:?}");
        }
    }

    let mut commented = String::new();
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        commented.push_str(line);
        if instructions(&file).any(|instruction| instruction.lines.last == number) {
            commented.push_str("# A comment \\\n");
        }
    }
    let commented = Dockerfile::parse(&commented).unwrap();
    let kinds = |file| {
        instructions(file)
            .map(|step| &step.kind)
            .collect::<Vec<_>>()
    };
    assert_eq!(kinds(&commented), kinds(&file));
}

fn instructions(file: &Dockerfile) -> impl Iterator<Item = &Instruction> {
    let stages = file.stages.iter();
    let steps = stages.flat_map(|stage| std::iter::once(&stage.from).chain(&stage.steps));
    file.globals.iter().chain(steps)
}
