//! Standard streams and terminals: attach, exec, logs.

use engine::{LogOptions, StdStream};
use engine_types::container::ExecOptions;

use crate::world::{in_world, no_network, read_until, request, strings, text};

#[lab::test(quick)]
fn a_client_attached_before_the_start_gets_all_output_and_feeds_stdin() {
    in_world(async |world| {
        let mut request = request(&["sh", "-c", "echo hello; cat; echo end >&2"], no_network());
        request.config.open_stdin = true;
        request.config.stdin_once = true;
        let id = world.create_with(request).await;
        let mut attached = world
            .engine
            .attach(&id, true, true, true, false, true)
            .await
            .unwrap();
        world.engine.start_container(&id).await.unwrap();
        assert_eq!(
            read_until(&mut attached, StdStream::Stdout, "\n").await,
            "hello\n"
        );
        let stdin = attached.stdin.take().unwrap();
        stdin.send("line\n".into()).await.unwrap();
        assert_eq!(
            read_until(&mut attached, StdStream::Stdout, "\n").await,
            "line\n"
        );
        drop(stdin);
        assert_eq!(
            read_until(&mut attached, StdStream::Stderr, "\n").await,
            "end\n"
        );
        assert_eq!(world.exit_code(&id).await, 0);
    });
}

#[lab::test(quick)]
fn a_second_client_without_stdin_does_not_close_it() {
    in_world(async |world| {
        let mut request = request(&["cat"], no_network());
        request.config.open_stdin = true;
        request.config.stdin_once = true;
        let id = world.create_with(request).await;
        let mut main = world
            .engine
            .attach(&id, true, true, true, false, true)
            .await
            .unwrap();
        world.engine.start_container(&id).await.unwrap();
        let look = world
            .engine
            .attach(&id, false, true, true, false, true)
            .await
            .unwrap();
        drop(look);
        let stdin = main.stdin.take().unwrap();
        for line in ["one\n", "two\n"] {
            stdin.send(line.into()).await.unwrap();
            assert_eq!(read_until(&mut main, StdStream::Stdout, "\n").await, line);
        }
        drop(stdin);
        assert_eq!(world.exit_code(&id).await, 0);
        let mut again = world
            .engine
            .attach(&id, false, true, true, true, false)
            .await
            .unwrap();
        assert_eq!(
            read_until(&mut again, StdStream::Stdout, "two\n").await,
            "one\ntwo\n"
        );
    });
}

#[lab::test(quick)]
fn a_terminal_can_be_resized() {
    in_world(async |world| {
        let mut request = request(&["sh"], no_network());
        request.config.open_stdin = true;
        request.config.tty = true;
        let id = world.create_with(request).await;
        let mut attached = world
            .engine
            .attach(&id, true, true, true, false, true)
            .await
            .unwrap();
        assert!(attached.tty);
        world.engine.start_container(&id).await.unwrap();
        world.engine.resize(&id, 41, 123).await.unwrap();
        let stdin = attached.stdin.take().unwrap();
        stdin
            .send("until stty size | grep 123; do sleep 0.1; done; exit\n".into())
            .await
            .unwrap();
        let output = text(attached).await;
        assert!(output.contains("41 123"), "{output}");
        let options = ExecOptions {
            cmd: Some(strings(&["true"])),
            ..ExecOptions::default()
        };
        world.until(&id, |state| !state.running).await;
        assert!(world.engine.exec_create(&id, options).await.is_err());
    });
}

#[lab::test(quick)]
fn exec_returns_output_and_exit_code() {
    in_world(async |world| {
        let id = world.run(&["sleep", "100"], no_network()).await;
        let (output, code) = world
            .exec(&id, &["sh", "-c", "id -u; echo $PATH; exit 9"])
            .await;
        assert_eq!(
            output,
            "0\n/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\n"
        );
        assert_eq!(code, 9);
        let (output, code) = world.exec(&id, &["nope"]).await;
        assert_eq!(code, 127);
        assert!(
            output.starts_with("OCI runtime exec failed: exec failed: unable to start container process: exec: \"nope\""),
            "{output}"
        );
        let options = ExecOptions {
            user: "user".to_owned(),
            working_dir: "/tmp".to_owned(),
            env: Some(strings(&["A=b"])),
            attach_stdin: true,
            attach_stdout: true,
            cmd: Some(strings(&["sh", "-c", "id; pwd; echo $A; cat"])),
            ..ExecOptions::default()
        };
        let exec = world.engine.exec_create(&id, options).await.unwrap();
        let claimed = world.engine.exec_claim(&exec).unwrap();
        let mut attached = claimed.start(false, None).await;
        let stdin = attached.stdin.take().unwrap();
        stdin.send("typed\n".into()).await.unwrap();
        drop(stdin);
        let output = text(attached).await;
        assert_eq!(
            output,
            "uid=1000(user) gid=1001(users) groups=1001(users),1002(extra)\n/tmp\nb\ntyped\n"
        );
        assert!(world.engine.exec_claim(&exec).is_err());
        let actions = world.actions(&id);
        assert!(!actions.contains(&"exec_start: nope".to_owned()));
        assert!(actions.contains(&"exec_die".to_owned()));
    });
}

#[lab::test(quick)]
fn logs_follow_until_the_container_exits() {
    in_world(async |world| {
        let id = world
            .run(
                &[
                    "sh",
                    "-c",
                    "for i in 1 2 3; do echo line $i; sleep 0.1; done",
                ],
                no_network(),
            )
            .await;
        let options = LogOptions {
            stdout: true,
            follow: true,
            timestamps: true,
            ..LogOptions::default()
        };
        let output = text(world.engine.logs(&id, options).await.unwrap()).await;
        let lines: Vec<&str> = output.lines().collect();
        assert_eq!(lines.len(), 3);
        assert!(lines[2].ends_with("Z line 3"), "{output}");
    });
}
