//! Images: import, load, save, tag, remove.

use engine_types::ErrorKind;

use crate::world::{busybox, chunks, collect, in_world, no_network};

#[lab::test(quick)]
fn a_saved_image_is_the_same_after_loading() {
    in_world(async |world| {
        let engine = &world.engine;
        let before = engine.image_inspect("busybox").await.unwrap();
        assert_eq!(before.repo_tags, Some(vec!["busybox:latest".to_owned()]));
        assert!(before.size > 100_000);
        engine.image_tag("busybox", "me/box:v1").await.unwrap();
        let names = ["busybox".to_owned(), "me/box:v1".to_owned()];
        let archive = collect(engine.image_save(&names, &[]).await.unwrap()).await;
        engine.image_remove("me/box:v1", false, true).await.unwrap();
        let removed = engine.image_remove("busybox", false, true).await.unwrap();
        assert!(removed.iter().any(|item| item.deleted == before.id));
        assert!(world.layers().await.is_empty());
        let both = [
            "Loaded image: busybox:latest\n",
            "Loaded image: me/box:v1\n",
        ];
        // Without `manifest.json`, the archive is still an OCI layout.
        let mut oci = tar::Builder::new(Vec::new());
        for entry in tar::Archive::new(&archive[..]).entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().into_owned();
            if path.to_str() != Some("manifest.json") {
                let mut header = entry.header().clone();
                oci.append_data(&mut header, path, &mut entry).unwrap();
            }
        }
        assert_eq!(load(engine, oci.into_inner().unwrap()).await, both);
        assert_eq!(load(engine, archive).await, both);
        let after = engine.image_inspect(&before.id).await.unwrap();
        assert_eq!(after.root_fs, before.root_fs);
        assert_eq!(after.id, before.id);
        let id = world.run(&["cat", "/data/seed"], no_network()).await;
        world.exit_code(&id).await;
        assert_eq!(world.logs(&id).await, "from the image\n");
    });
}

#[lab::test(quick)]
fn an_image_that_is_removed_during_a_save_is_saved_whole() {
    in_world(async |world| {
        let engine = &world.engine;
        // Far more than a save buffers, so it waits for its reader.
        let content = vec![7_u8; 64 << 10];
        let mut tar = tar::Builder::new(Vec::new());
        for number in 0..64 {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            tar.append_data(&mut header, format!("file{number}"), &content[..])
                .unwrap();
        }
        world.import("big:1", tar.into_inner().unwrap()).await;
        let names = ["big:1".to_owned()];
        let first = engine.image_save(&names, &[]).await.unwrap();
        let second = engine.image_save(&names, &[]).await.unwrap();
        let expected = collect(first).await;

        engine.image_remove("big:1", false, true).await.unwrap();
        engine.image_remove("busybox", false, true).await.unwrap();
        assert_eq!(
            world.layers().await.len(),
            1,
            "only the layer that is read stays"
        );
        let archive = collect(second).await;
        assert_eq!(registry::digest(&archive), registry::digest(&expected));
        while !world.layers().await.is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    });
}

async fn load(engine: &engine::Engine, archive: Vec<u8>) -> Vec<String> {
    let mut progress = engine.image_load(chunks(archive), &[]).await.unwrap();
    let mut lines = Vec::new();
    while let Some(line) = progress.recv().await {
        lines.push(line.unwrap()["stream"].as_str().unwrap().to_owned());
    }
    lines
}

#[lab::test(quick)]
fn an_image_may_have_no_layers() {
    in_world(async |world| {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, text) in [
            (
                "manifest.json",
                r#"[{"Config":"config","RepoTags":["empty:latest"],"Layers":null}]"#,
            ),
            (
                "config",
                r#"{"os":"linux","config":{"Labels":{"a":"b"}},"history":null,"rootfs":{"type":"layers","diff_ids":null}}"#,
            ),
        ] {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o644);
            tar.append_data(&mut header, path, text.as_bytes()).unwrap();
        }
        let archive = tar.into_inner().unwrap();
        assert_eq!(
            load(&world.engine, archive).await,
            ["Loaded image: empty:latest\n"]
        );
        let names = ["empty".to_owned()];
        let saved = collect(world.engine.image_save(&names, &[]).await.unwrap()).await;
        assert_eq!(
            load(&world.engine, saved).await,
            ["Loaded image: empty:latest\n"]
        );
        world
            .engine
            .image_remove("empty", false, true)
            .await
            .unwrap();
    });
}

#[lab::test(quick)]
fn images_in_use_are_kept() {
    in_world(async |world| {
        let engine = &world.engine;
        let id = world.run(&["sleep", "100"], no_network()).await;
        let image = engine.image_inspect("busybox").await.unwrap().id;
        let error = engine
            .image_remove("busybox", false, true)
            .await
            .unwrap_err();
        assert_eq!(error.kind, ErrorKind::Conflict);
        assert_eq!(
            error.message,
            format!(
                "conflict: unable to remove repository reference \"busybox\" (must force) - container {} is using its \
                 referenced image {}",
                &id[..12],
                &image[7..19]
            )
        );
        let error = engine.image_remove(&image, true, true).await.unwrap_err();
        assert!(error.message.contains("(cannot be forced)"), "{error}");
        engine.remove(&id, true, false).await.unwrap();
        let error = engine.image_remove("nope", false, true).await.unwrap_err();
        assert_eq!(
            (error.kind, error.message.as_str()),
            (ErrorKind::NotFound, "No such image: nope:latest")
        );
    });
}

#[lab::test(quick)]
fn an_import_with_the_name_of_another_image_leaves_that_dangling() {
    in_world(async |world| {
        let engine = &world.engine;
        let mut tar = busybox();
        tar.truncate(tar.len() - 1024);
        let mut more = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(1);
        header.set_mode(0o644);
        more.append_data(&mut header, "another", &b"x"[..]).unwrap();
        tar.extend(more.into_inner().unwrap());
        let old = engine.image_inspect("busybox").await.unwrap().id;
        let new = world.import("busybox:latest", tar).await;
        assert_ne!(old, new);
        let filters =
            engine_types::Filters([("dangling".to_owned(), vec!["true".to_owned()])].into());
        let dangling = engine.images(false, &filters).await.unwrap();
        assert_eq!(dangling.len(), 1);
        assert_eq!(dangling[0].id, old);
        let (pruned, freed) = engine.image_prune(&Default::default(), &[]).await.unwrap();
        assert!(pruned.iter().any(|item| item.deleted == old));
        assert!(freed > 0);
        assert_eq!(
            engine
                .images(false, &Default::default())
                .await
                .unwrap()
                .len(),
            1
        );
    });
}
