//! `docker cp` and `docker export`.

use engine_types::ErrorKind;

use crate::world::{chunks, collect, in_world, no_network, request};

#[lab::test(quick)]
fn files_are_copied_in_and_out_of_running_and_stopped_containers() {
    in_world(async |world| {
        let mut tar = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(3);
        header.set_mode(0o640);
        header.set_uid(5);
        header.set_gid(6);
        tar.append_data(&mut header, "dir/file", &b"abc"[..])
            .unwrap();
        let tar = tar.into_inner().unwrap();
        let running = world.run(&["sleep", "100"], no_network()).await;
        let stopped = world.create(&["true"], no_network()).await;
        for id in [&running, &stopped] {
            world
                .engine
                .archive_put(id, "/tmp", false, false, chunks(tar.clone()))
                .await
                .unwrap();
            let (header, body) = world.engine.archive_get(id, "/tmp/dir").await.unwrap();
            assert!(!header.is_empty());
            let body = collect(body).await;
            let mut archive = tar::Archive::new(body.as_slice());
            let files: Vec<(String, u64)> = archive
                .entries()
                .unwrap()
                .map(|entry| {
                    let entry = entry.unwrap();
                    (
                        entry.path().unwrap().display().to_string(),
                        entry.header().uid().unwrap(),
                    )
                })
                .collect();
            assert_eq!(files, [("dir/".to_owned(), 0), ("dir/file".to_owned(), 5)]);
            let error = world.engine.archive_get(id, "/nope").await.unwrap_err();
            assert_eq!(
                error.message,
                format!("Could not find the file /nope in container {id}")
            );
        }
        let (output, _) = world.exec(&running, &["cat", "/tmp/dir/file"]).await;
        assert_eq!(output, "abc");
    });
}

#[lab::test(quick)]
fn an_exported_file_system_can_be_imported() {
    in_world(async |world| {
        let command = "echo kept > /greeting; echo apart > /volume/file; exec sleep 100";
        let mut host = no_network();
        host.tmpfs = Some([("/volume".to_owned(), String::new())].into());
        let running = world.run(&["sh", "-c", command], host).await;
        let (_, code) = world
            .exec(
                &running,
                &["sh", "-c", "until test -s /volume/file; do :; done"],
            )
            .await;
        assert_eq!(code, 0);
        let while_running = collect(world.engine.export(&running).await.unwrap()).await;
        world.engine.kill(&running, "KILL").await.unwrap();
        let stopped = collect(world.engine.export(&running).await.unwrap()).await;
        for tar in [while_running, stopped] {
            let image = world.import("again", tar).await;
            let mut again = request(&["sh", "-c", "cat /greeting; ls /volume"], no_network());
            again.config.image = image;
            let id = world.create_with(again).await;
            world.engine.start_container(&id).await.unwrap();
            assert_eq!(world.exit_code(&id).await, 0);
            assert_eq!(world.logs(&id).await, "kept\n");
        }
        assert_eq!(
            world.engine.export("nope").await.err().unwrap().kind,
            ErrorKind::NotFound
        );
    });
}
