//! The templates in a service's environment, host name and mounts.

use shoal_types::{
    NodeId, ServiceId, Slot, TaskId,
    object::{NodeDescription, Task, TaskSlot},
    spec::{ContainerSpec, TaskSpec},
    template::{self, Scope},
};

pub fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let node = NodeDescription::default();
    let expand = |id, slot| template::expand(&text, &task(id, slot), &node);

    let lenient = template::expanded(&text, &task(1, 1), &node);
    let strict = expand(1, 1);
    assert_eq!(template::check(&text), strict.clone().map(drop));
    assert!(strict.is_err() || strict == Ok(lenient));

    // The size limit of a spec must count every label that is inserted.
    let mut marked = task(1, 1);
    marked
        .service_labels
        .insert("a".to_owned(), "\0".to_owned());
    let marks = |text: &str| text.matches('\0').count();
    let counted = template::label_bytes(&text, &marked.service_labels);
    assert!(marks(&template::expanded(&text, &marked, &node)) <= marks(&text) + counted);

    // Tasks are assumed to share a volume if its name has a wide scope.
    match template::scope(&text) {
        Scope::Service => assert_eq!(expand(2, 2), strict),
        Scope::Slot => assert_eq!(expand(2, 1), strict),
        Scope::Task => {}
    }
}

fn task(id: u8, slot: u8) -> Task {
    Task {
        service_name: "web".to_owned(),
        service_labels: [("a".to_owned(), " {{.Task.ID}} ".to_owned())]
            .into_iter()
            .collect(),
        slot: TaskSlot::Slot(Slot(slot.into())),
        node: Some(NodeId::from_random([id; 17])),
        ..Task::new(
            TaskId::from_random([id; 17]),
            ServiceId::from_random([0; 17]),
            TaskSpec::new(ContainerSpec::new("busybox")),
        )
    }
}
