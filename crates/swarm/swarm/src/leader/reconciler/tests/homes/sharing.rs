//! Several replicas, jobs and services use one volume.

use super::*;

#[test]
fn jobs_and_other_services_join_the_data_or_wait() {
    let mut sim = start_with(keeper("data"));
    add_job(&mut sim, "backup", |spec| mount(spec, "data", true));
    sim.service("readers", 2, |spec| {
        mount(spec, "data", true);
    });
    assert_eq!(outcome(&mut sim, "backup"), "n2");
    assert_eq!(outcome(&mut sim, "readers"), "n2 n2");

    add_job(&mut sim, "misplaced", |spec| {
        keeper("data")(spec);
        constrain(spec, "n1");
    });
    assert!(outcome(&mut sim, "misplaced").starts_with("waits for its volumes on node h2"));
    sim.set_node_state("n2", Down);
    add_job(&mut sim, "nightly", |spec| mount(spec, "data", false));
    assert!(outcome(&mut sim, "nightly").starts_with("waits for its volumes on node h2"));
    release(&mut sim, "nightly", None);
    assert_eq!(outcome(&mut sim, "nightly"), "n1");
    sim.set_node_state("n2", Ready);
    sim.remove(Kind::Service, "nightly");
    sim.run();
    add_job(&mut sim, "nightly", |spec| mount(spec, "data", false));
    assert_eq!(outcome(&mut sim, "nightly"), "n2");
}

#[test]
fn a_job_joins_a_folder_above_or_below_its_own() {
    for (source, expected) in [
        ("/srv/db/wal", "n2"),
        ("/srv", "n2"),
        ("/srv/db2", "n1"),
        ("/srv/d", "n1"),
    ] {
        let mut sim = start_with(keeper("/srv/db"));
        add_job(&mut sim, "backup", |spec| {
            mount(spec, source, true);
        });
        assert_eq!(outcome(&mut sim, "backup"), expected, "{source}");
    }

    let mut sim = start_with(keeper("/srv/db"));
    sim.set_node_state("n2", Down);
    add_job(&mut sim, "backup", keeper("/srv/db/wal"));
    assert!(outcome(&mut sim, "backup").starts_with("waits"));
    release(&mut sim, "backup", None);
    assert_eq!(outcome(&mut sim, "backup"), "n1");
}

#[test]
fn constraints_may_ask_for_a_second_copy_and_then_nobody_guesses() {
    let mut sim = start_with(keeper("data"));
    sim.service("standby", 1, |spec| {
        keeper("data")(spec);
        constrain(spec, "n1");
    });
    assert_eq!(outcome(&mut sim, "standby"), "n1");
    assert!(
        homes::remark(&sim.state, sim.running("standby")[0])
            .unwrap()
            .ends_with("on node h2")
    );
    add_job(&mut sim, "backup", keeper("data"));
    assert!(outcome(&mut sim, "backup").starts_with("waits because several nodes"));
    release(&mut sim, "backup", Some("n1"));
    assert_eq!(outcome(&mut sim, "backup"), "n1");
}

#[test]
fn services_that_start_together_share_their_new_data() {
    for (source, expected) in [
        ("data", "n1"),
        ("/srv/uploads", "n1"),
        ("/var/log", "n2"),
        ("/run/docker.sock", "n2"),
    ] {
        let mut sim = Simulation::new(2);
        sim.service("a", 1, keeper(source));
        sim.service("b", 1, keeper(source));
        assert_eq!(outcome(&mut sim, "a"), "n1");
        assert_eq!(outcome(&mut sim, "b"), expected, "{source}");
    }
}

#[test]
fn a_rule_that_spreads_replicas_gives_each_its_copy_and_a_host_port_is_refused() {
    let mut sim = start();
    let mut spec = sim.state.services["db"].spec.clone().unwrap();
    set_replicas(&mut spec, 2);
    let refusal = homes::check_replicas(&sim.state, &spec).unwrap_err();
    assert!(refusal.contains("the host's port 5432"), "{refusal}");
    spread(&mut spec);
    homes::check_replicas(&sim.state, &spec).unwrap();
    sim.update_service("db", |own| *own = spec);
    assert_eq!(outcome(&mut sim, "db"), "n2 n1");
    sim.update_service("db", force);
    assert_eq!(outcome(&mut sim, "db"), "n2 n1");
}

#[test]
fn a_reader_claims_no_place_and_follows_the_writer() {
    let mut sim = Simulation::new(2);
    sim.service("nginx", 1, |spec| mount(spec, "data", true));
    assert_eq!(outcome(&mut sim, "nginx"), "n1");
    sim.service("backup", 1, |spec| {
        mount(spec, "data", true);
        mount(spec, "rows", true);
        mount(spec, "archive", false);
        constrain(spec, "n1");
    });
    sim.run();
    sim.service("db", 1, keeper("rows"));
    assert_eq!(outcome(&mut sim, "db"), "n1");
    sim.service("app", 1, |spec| {
        keeper("data")(spec);
        constrain(spec, "n2");
    });
    assert_eq!(outcome(&mut sim, "app"), "n2");
    assert_eq!(outcome(&mut sim, "nginx"), "n2");
    let backup = outcome(&mut sim, "backup");
    assert!(
        backup.starts_with("waits because its volumes are on different nodes"),
        "{backup}"
    );
}

#[test]
fn a_stacks_volumes_begin_on_one_node_unless_they_belong_to_a_cluster() {
    let mut sim = Simulation::new(3);
    for (name, image, volumes, expected) in [
        ("db", "postgres", "db", "n1"),
        ("app", "app", "html", "n1"),
        ("backup", "restic", "db html", "n1"),
        ("standby", "postgres", "standby", "n2"),
    ] {
        sim.service(name, 1, |spec| {
            set_image(spec, image);
            set_label(spec, "com.docker.stack.namespace", "shop");
            volumes
                .split(' ')
                .for_each(|volume| mount(spec, volume, false));
        });
        assert_eq!(outcome(&mut sim, name), expected, "{name}");
    }
}

#[test]
fn a_new_writer_of_a_folder_stops_no_reader_of_a_file_in_it() {
    let mut sim = Simulation::new(2);
    sim.service("proxy", 2, |spec| mount(spec, "/srv/proxy.yml", true));
    sim.run();
    sim.service("browser", 1, keeper("/srv"));
    sim.run();
    assert_eq!(sim.tasks("proxy").len(), 2);
    sim.update_service("proxy", force);
    sim.run();
    assert_eq!(sim.running("proxy").len(), 2);
}

#[test]
fn replicas_on_a_plugins_volume_spread_only_once_it_is_known_to_be_a_share() {
    for (kind, expected) in [(Reported::Local, 1), (Reported::Share, 3)] {
        let mut sim = Simulation::new(3);
        sim.service("site", 3, |spec| {
            keeper("uploads")(spec);
            let options = container(spec).mounts[0]
                .volume_options
                .get_or_insert_default();
            options.driver_config.get_or_insert_default().name = "lvm".into();
        });
        for node in ["n1", "n2", "n3"] {
            sim.change_node(node, |node| {
                let description = node.description.get_or_insert_default();
                let engine = description.engine.get_or_insert_default();
                engine.plugins.push(pb::PluginDescription {
                    r#type: "Volume".into(),
                    name: "lvm".into(),
                });
            });
        }
        sim.settle();
        let mut placed = sim.tasks("site");
        placed.retain(|task| !task.node_id.is_empty());
        assert_eq!(placed.len(), 1);
        let first = placed[0].id.clone();
        report(&mut sim, &first, pb::TaskState::Running, "uploads", kind);
        sim.run();
        assert_eq!(sim.running("site").len(), 3);
        assert_eq!(sim.per_node("site").len(), expected, "{kind:?}");
    }
}

#[test]
fn a_backup_of_a_folder_with_data_on_two_nodes_waits_unless_it_names_one() {
    let mut sim = start_with(keeper("/srv/db"));
    sim.service("wiki", 1, |spec| {
        keeper("/srv/wiki")(spec);
        constrain(spec, "n1");
    });
    sim.run();
    add_job(&mut sim, "local", |spec| {
        mount(spec, "/srv", true);
        constrain(spec, "n1");
    });
    assert_eq!(outcome(&mut sim, "local"), "n1");
    add_job(&mut sim, "all", |spec| mount(spec, "/srv", true));
    assert!(outcome(&mut sim, "all").contains("are on different nodes"));
    release(&mut sim, "all", Some("n2"));
    assert_eq!(outcome(&mut sim, "all"), "n2");
}

#[test]
fn a_job_on_the_folder_above_ignores_nodes_that_have_only_empty_folders_in_it() {
    let mut sim = start_with(keeper("/srv/db"));
    for node in ["n1", "n2"] {
        let name = records::of_node(node);
        let mut entries = records::read(&sim.state, &name)
            .cloned()
            .unwrap_or_default();
        entries.insert("data/folder//srv".into(), "1 found".into());
        write(&mut sim, &name, entries);
    }
    add_job(&mut sim, "backup", keeper("/srv"));
    assert_eq!(outcome(&mut sim, "backup"), "n2");
}
