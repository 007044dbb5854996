//! CD-06: the schedules and settings that apps declare, and stop declaring.

use esker_coord_runtime::{Declarations, Error, NewJob, QueueDeclaration, QueueSettings, SettingsChange};

use crate::{
    World,
    world::{claim, secs},
};

/// Declares a queue with a schedule and with each setting.
async fn declare(world: &World, app: Option<&str>, queue: &str) -> QueueDeclaration {
    let settings = SettingsChange::new()
        .concurrency(2)
        .rate_per(5, secs(1))
        .fair(true)
        .keep_done(secs(60))
        .keep_dead(secs(60));
    let mut declared = QueueDeclaration::new(world.queue(queue), settings);
    declared.add_schedule(world.queue(queue), queue, "@daily", NewJob::new("x"));
    let stored = Declarations::read(world.store(), app).await.unwrap();
    assert_eq!(stored.declare(&declared).await.unwrap().concurrency, Some(2));
    declared
}

/// Returns the number of entries that were removed.
async fn remove(world: &World, app: &str, code: &[QueueDeclaration]) -> usize {
    let stored = Declarations::read(world.store(), Some(app)).await.unwrap();
    stored.remove_undeclared(code).await.unwrap().len()
}

async fn schedules(world: &World) -> Vec<String> {
    let found = world.store().inspect().await.unwrap().schedules;
    found.into_iter().map(|schedule| schedule.name).collect()
}

pub async fn cd_06_an_app_removes_what_it_no_longer_declares_only_on_request(world: World) {
    let jobs = world.queue("changed");
    declare(&world, Some("shop"), "changed").await;
    // A claim under a rate and a pause both rewrite the settings.
    jobs.enqueue("x").await.unwrap();
    claim(&jobs, "w").await;
    jobs.pause().await.unwrap();
    let code = [
        declare(&world, Some("shop"), "kept").await,
        QueueDeclaration::new(jobs.clone(), SettingsChange::new().concurrency(3)),
    ];
    let stored = Declarations::read(world.store(), Some("shop")).await.unwrap();
    assert!(stored.declare(&code[1]).await.unwrap().fair);
    assert_eq!(stored.undeclared(&code).len(), 5);
    assert_eq!(schedules(&world).await, ["changed", "kept"]);

    assert_eq!(remove(&world, "shop", &code).await, 5);
    assert_eq!(schedules(&world).await, ["kept"]);
    assert_eq!(jobs.settings().await.unwrap().to_string(), "paused, 3 at a time");
    assert_eq!(remove(&world, "shop", &code).await, 0);
}

pub async fn cd_06_the_entries_of_operators_and_unnamed_apps_stay(world: World) {
    declare(&world, None, "unnamed").await;
    let unnamed = Declarations::read(world.store(), None).await.unwrap();
    assert_eq!(unnamed.undeclared(&[]).len(), 6);
    assert!(matches!(
        unnamed.remove_undeclared(&[]).await,
        Err(Error::InvalidOption { .. })
    ));

    // An operator takes two entries over while the app is about to remove them.
    declare(&world, Some("shop"), "q").await;
    let stored = Declarations::read(world.store(), Some("shop")).await.unwrap();
    let jobs = world.queue("q");
    jobs.configure(SettingsChange::new().concurrency(2))
        .await
        .unwrap();
    jobs.schedule("q", "@daily", "x").await.unwrap();
    assert_eq!(stored.remove_undeclared(&[]).await.unwrap().len(), 4);
    assert_eq!(jobs.settings().await.unwrap().to_string(), "2 at a time");
    assert_eq!(schedules(&world).await, ["q", "unnamed"]);
}

pub async fn cd_06_a_shared_entry_goes_with_its_last_app(world: World) {
    for app in [None, Some("shop"), Some("billing")] {
        declare(&world, app, "q").await;
    }
    for (app, removed) in [("stranger", 0), ("billing", 0), ("shop", 6)] {
        assert_eq!(schedules(&world).await, ["q"]);
        assert_eq!(remove(&world, app, &[]).await, removed, "{app}");
    }
    assert!(schedules(&world).await.is_empty());
    assert_eq!(
        world.queue("q").settings().await.unwrap(),
        QueueSettings::default()
    );
}
