//! Named and anonymous volumes.

use engine::StdStream;
use engine_types::container::{BindOptions, HostConfig, Mount};
use engine_types::volume::CreateRequest;
use engine_types::{ErrorKind, Filters};

use crate::world::{chunks, collect, entries, in_world, no_network, request, strings};

fn with(bind: &str) -> HostConfig {
    HostConfig {
        binds: Some(strings(&[bind])),
        ..no_network()
    }
}

fn filter(key: &str, value: &str) -> Filters {
    Filters([(key.to_owned(), strings(&[value]))].into())
}

#[lab::test(quick)]
fn a_named_volume_outlives_its_containers() {
    in_world(async |world| {
        let engine = &world.engine;
        let request = CreateRequest {
            name: "data".to_owned(),
            labels: Some([("who".to_owned(), "me".to_owned())].into()),
            ..CreateRequest::default()
        };
        let made = engine.volume_create(request).await.unwrap();
        assert_eq!(
            (made.driver.as_str(), made.scope.as_str()),
            ("local", "local")
        );
        assert!(made.mountpoint.ends_with("/volumes/data/_data"));
        assert!(!made.created_at.is_zero());
        let writer = world
            .run(&["sh", "-c", "echo kept > /v/file"], with("data:/v"))
            .await;
        assert_eq!(world.exit_code(&writer).await, 0);
        let error = engine.volume_remove("data", true).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Conflict);
        assert_eq!(
            error.message,
            format!("remove data: volume is in use - [{writer}]")
        );
        engine.remove(&writer, false, true).await.unwrap();
        world.restart_daemon(async || {}).await;
        let engine = &world.engine;
        assert_eq!(engine.volume("data").await.unwrap(), made);
        let reader = world.run(&["cat", "/v/file"], with("data:/v:ro")).await;
        assert_eq!(world.exit_code(&reader).await, 0);
        assert_eq!(world.logs(&reader).await, "kept\n");
        let names = async |filters: &Filters| -> Vec<String> {
            let found = engine.volumes(filters).await.unwrap();
            found
                .volumes
                .into_iter()
                .map(|volume| volume.name)
                .collect()
        };
        assert_eq!(names(&filter("label", "who=me")).await, ["data"]);
        assert_eq!(names(&filter("name", "at")).await, ["data"]);
        assert_eq!(names(&filter("dangling", "false")).await, ["data"]);
        for (key, value) in [("dangling", "1"), ("label", "who=you"), ("driver", "nfs")] {
            assert!(names(&filter(key, value)).await.is_empty(), "{key}={value}");
        }
        engine.remove(&reader, false, true).await.unwrap();
        // Named volumes are pruned only with the filter `all`.
        let pruned = engine
            .volume_prune(&Filters::default(), Default::default())
            .await
            .unwrap();
        assert!(pruned.volumes_deleted.is_empty());
        let pruned = engine
            .volume_prune(&filter("all", "true"), Default::default())
            .await
            .unwrap();
        assert_eq!(pruned.volumes_deleted, ["data"]);
        assert_eq!(pruned.space_reclaimed, 5);
        let error = engine.volume("data").await.unwrap_err();
        assert_eq!(
            (error.kind, error.message.as_str()),
            (ErrorKind::NotFound, "get data: no such volume")
        );
        engine.volume_remove("data", true).await.unwrap();
        assert!(engine.volume_remove("data", false).await.is_err());
    });
}

#[lab::test(quick)]
fn an_anonymous_volume_is_removed_with_its_last_container() {
    in_world(async |world| {
        let engine = &world.engine;
        let mut owner = request(&["true"], no_network());
        owner.config.volumes = Some([("/v".to_owned(), Default::default())].into());
        let owner = world.create_with(owner).await;
        let all = engine.volumes(&Filters::default()).await.unwrap().volumes;
        let labels = all[0].labels.clone().unwrap();
        assert_eq!(labels["com.docker.volume.anonymous"], "");
        let borrower = HostConfig {
            volumes_from: Some(vec![owner.clone()]),
            ..no_network()
        };
        let borrower = world.create(&["true"], borrower).await;
        engine.remove(&owner, false, true).await.unwrap();
        assert!(engine.volume(&all[0].name).await.is_ok(), "borrowed");
        engine.remove(&borrower, false, true).await.unwrap();
        let pruned = engine
            .volume_prune(&Filters::default(), Default::default())
            .await
            .unwrap();
        assert_eq!(pruned.volumes_deleted, [all[0].name.clone()]);
    });
}

#[lab::test(quick)]
fn invalid_volumes_are_refused() {
    in_world(async |world| {
        let create = async |name: &str, driver: &str, option: Option<&str>| {
            let request = CreateRequest {
                name: name.to_owned(),
                driver: driver.to_owned(),
                driver_opts: option.map(|o| [(o.to_owned(), String::new())].into()),
                ..CreateRequest::default()
            };
            let error = world.engine.volume_create(request).await.unwrap_err();
            (error.kind, error.message)
        };
        let (kind, text) = create("../x", "", None).await;
        assert_eq!(kind, ErrorKind::InvalidParameter);
        assert!(
            text.starts_with("create ../x: \"../x\" includes invalid characters"),
            "{text}"
        );
        assert_eq!(
            create("x", "", None).await.1,
            "create x: volume name is too short, names should be at least two alphanumeric characters"
        );
        assert_eq!(
            create("xx", "nope", None).await,
            (
                ErrorKind::NotFound,
                "create xx: error looking up volume plugin nope: plugin \"nope\" not found"
                    .to_owned()
            )
        );
        assert_eq!(
            create("xx", "", Some("type")).await.1,
            "create xx: missing required option: \"device\""
        );
        assert_eq!(
            create("xx", "local", Some("nope")).await.1,
            "create xx: invalid option: \"nope\""
        );
        assert!(world.engine.volume("..").await.is_err());
    });
}

#[lab::test(quick)]
fn a_read_only_bind_applies_to_mounts_below_it() {
    in_world(async |world| {
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("below");
        std::fs::create_dir(&below).unwrap();
        let flags = rustix::mount::MountFlags::empty();
        rustix::mount::mount("below", &below, "tmpfs", flags, None).unwrap();
        let source = dir.path().to_str().unwrap();
        let touch = &["touch", "/a/below/file"];
        let bound = |writable, forced| HostConfig {
            mounts: Some(vec![Mount {
                r#type: "bind".to_owned(),
                source: source.to_owned(),
                target: "/a".to_owned(),
                read_only: true,
                bind_options: Some(BindOptions {
                    read_only_non_recursive: writable,
                    read_only_force_recursive: forced,
                    ..BindOptions::default()
                }),
                ..Mount::default()
            }]),
            ..no_network()
        };
        let mut of_old_client = request(touch, with(&format!("{source}:/a:ro")));
        of_old_client.writable_below_read_only = true;
        for (request, expected) in [
            (request(touch, with(&format!("{source}:/a:ro"))), 1),
            (request(touch, bound(false, false)), 1),
            (request(touch, bound(false, true)), 1),
            (request(touch, bound(true, false)), 0),
            (of_old_client, 0),
        ] {
            let id = world.create_with(request.clone()).await;
            world.engine.start_container(&id).await.unwrap();
            assert_eq!(world.exit_code(&id).await, expected, "{request:?}");
        }
        let both = request(touch, bound(true, true));
        let error = world.engine.create(None, both).await.unwrap_err();
        assert!(error.message.contains("mount options conflict"), "{error}");
        rustix::mount::unmount(&below, rustix::mount::UnmountFlags::DETACH).unwrap();
    });
}

#[lab::test(quick)]
fn files_can_be_copied_into_volumes_of_a_stopped_container() {
    in_world(async |world| {
        let engine = &world.engine;
        let mut tar = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(4);
        header.set_mode(0o644);
        tar.append_data(&mut header, "new", &b"text"[..]).unwrap();
        let tar = tar.into_inner().unwrap();
        let id = world.create(&["ls", "/data"], with("fresh:/data")).await;
        let put = engine
            .archive_put(&id, "/data", false, false, chunks(tar.clone()))
            .await;
        put.unwrap();
        let names = async |path: &str| -> Vec<String> {
            let (_, tar) = engine.archive_get(&id, path).await.unwrap();
            let tar = collect(tar).await;
            let mut tar = tar::Archive::new(&tar[..]);
            let name = |entry: std::io::Result<tar::Entry<'_, _>>| {
                let entry = entry.unwrap();
                entry.path().unwrap().to_string_lossy().into_owned()
            };
            let mut names: Vec<String> = tar.entries().unwrap().map(name).collect();
            names.sort();
            names
        };
        assert_eq!(names("/data").await, ["data/", "data/new", "data/seed"]);
        assert_eq!(names("/data/.").await, ["./", "./new", "./seed"]);
        assert_eq!(names("data/new").await, ["new"]);
        assert!(engine.archive_get(&id, "/data/new/").await.is_err());
        engine.start_container(&id).await.unwrap();
        assert_eq!(world.exit_code(&id).await, 0);
        // The volume was filled from the image before the copy.
        assert_eq!(world.logs(&id).await, "new\nseed\n");
        let mut of_user = request(&["stat", "-c", "%u:%g", "/tmp/new"], no_network());
        of_user.config.user = "user".to_owned();
        let id = world.create_with(of_user).await;
        let put = engine.archive_put(&id, "/tmp", true, false, chunks(tar.clone()));
        put.await.unwrap();
        engine.start_container(&id).await.unwrap();
        assert_eq!(world.exit_code(&id).await, 0);
        assert_eq!(world.logs(&id).await, "1000:1001\n");
        let id = world.create(&["true"], with("fresh:/data:ro")).await;
        let error = engine
            .archive_put(&id, "/data", false, false, chunks(tar))
            .await;
        assert_eq!(
            error.unwrap_err().message,
            "mounted volume is marked read-only"
        );
    });
}

#[lab::test(quick)]
fn a_volume_may_have_a_file_system_of_its_own() {
    in_world(async |world| {
        let engine = &world.engine;
        let theirs = tempfile::tempdir().unwrap();
        std::fs::write(theirs.path().join("kept"), "theirs").unwrap();
        let make = async |name: &str, kind: &str, device: &str, o: &str| {
            let options = [("type", kind), ("device", device), ("o", o)];
            let options = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let request = CreateRequest {
                name: name.to_owned(),
                driver_opts: Some(options.clone().into()),
                ..CreateRequest::default()
            };
            let made = engine.volume_create(request).await.unwrap();
            assert_eq!(made.options, Some(options.into()));
            made.mountpoint
        };
        let folder = theirs.path().to_str().unwrap();
        let bound = make("bound", "none", folder, "bind,ro").await;
        make("memory", "tmpfs", "tmpfs", "size=64k,uid=7").await;
        let both = HostConfig {
            binds: Some(strings(&["bound:/b", "memory:/m"])),
            ..no_network()
        };
        let script = "cat /b/kept; touch /b/x 2>/dev/null || echo ' ro'; stat -c %u /m; sleep 100";
        let first = world.run(&["sh", "-c", script], both.clone()).await;
        let second = world.run(&["sleep", "100"], both).await;
        assert_eq!(world.exec(&first, &["touch", "/m/shared"]).await.1, 0);
        assert_eq!(world.exec(&second, &["ls", "/m"]).await.0, "shared\n");
        engine.stop(&first, None, Some(0)).await.unwrap();
        assert_eq!(world.logs(&first).await, "theirs ro\n7\n");
        assert_eq!(world.exec(&second, &["cat", "/b/kept"]).await.0, "theirs");
        assert!(std::path::Path::new(&bound).join("kept").exists());
        engine.remove(&second, true, true).await.unwrap();
        assert!(!std::path::Path::new(&bound).join("kept").exists());
        // The volume of a stopped container is mounted for a copy.
        engine.archive_get(&first, "/b/kept").await.unwrap();
        engine.remove(&first, true, true).await.unwrap();
        for name in ["bound", "memory"] {
            engine.volume_remove(name, false).await.unwrap();
        }
        assert_eq!(
            std::fs::read(theirs.path().join("kept")).unwrap(),
            b"theirs"
        );
    });
}

#[lab::test(quick)]
fn volumes_keep_data_and_are_filled_from_the_image() {
    in_world(async |world| {
        let dir = tempfile::tempdir_in(&world.config.data_root).unwrap();
        let bind = format!("{}:/host:ro", dir.path().display());
        std::fs::write(dir.path().join("f"), "host\n").unwrap();
        let host = |binds: &[&str]| HostConfig {
            binds: Some(strings(binds)),
            ..no_network()
        };
        let first = world
            .run(
                &[
                    "sh",
                    "-c",
                    "cat /data/seed /host/f; echo new > /data/more; echo x > /host/g",
                ],
                host(&["keep:/data", &bind]),
            )
            .await;
        world.exit_code(&first).await;
        let output = world.log_of(&first, StdStream::Stdout).await;
        assert!(output.starts_with("from the image\nhost\n"), "{output}");
        let errors = world.log_of(&first, StdStream::Stderr).await;
        assert!(errors.contains("Read-only"), "{errors}");
        let second = world
            .run(&["cat", "/data/more"], host(&["keep:/data"]))
            .await;
        world.exit_code(&second).await;
        assert_eq!(world.logs(&second).await, "new\n");
        let mounts = world
            .engine
            .inspect(&second, false)
            .await
            .unwrap()
            .mounts
            .unwrap();
        assert_eq!(
            (mounts[0].name.as_str(), mounts[0].r#type.as_str()),
            ("keep", "volume")
        );
        let mut anonymous = request(&["stat", "-c", "%a", "/data"], no_network());
        anonymous.config.volumes = Some([("/data".to_owned(), Default::default())].into());
        let id = world.create_with(anonymous).await;
        world.engine.start_container(&id).await.unwrap();
        world.exit_code(&id).await;
        assert_eq!(world.logs(&id).await, "750\n");
        let volumes = || entries(&world.config.data_root.join("volumes")).len();
        assert_eq!(volumes(), 2);
        world.engine.remove(&id, false, true).await.unwrap();
        assert_eq!(volumes(), 1);
    });
}
