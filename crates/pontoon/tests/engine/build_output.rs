//! The classic builder shows the output of steps as it is.

use crate::common::{Shell as _, TestLab};

#[lab::test(full)]
fn output_of_steps_is_shown_as_it_is() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let build = |dockerfile: &str| {
        let file = h1.dir().join("Dockerfile");
        std::fs::write(&file, dockerfile).unwrap();
        h1.sh(&format!(
            "DOCKER_BUILDKIT=0 docker build - <{}",
            file.display()
        ))
    };
    // Editors on Windows begin a file with a byte order mark.
    let built = build(
        "\u{feff}FROM busybox\nRUN echo STEP 1/9: FROM mine; echo STEP 3/9: mine; echo STEP 3: mine; echo COMMIT\nRUN echo Error: mine >&2\nRUN echo GIT_COMMIT\n",
    );
    assert_eq!(built.status, 0, "{built:?}");
    for shown in [
        "\nSTEP 1/9: FROM mine\nSTEP 3/9: mine\nSTEP 3: mine\nCOMMIT\n",
        "\x1b[91mError: mine\n",
        "Step 4/4 : ",
    ] {
        assert!(built.stdout.contains(shown), "{shown}: {built:?}");
    }
    assert!(built.stdout.contains("\nGIT_COMMIT\n"), "{built:?}");

    let failed = build("FROM busybox\nRUN echo -n one\nRUN echo Error: two; exit 3\n");
    let blame = "The command '/bin/sh -c echo Error: two; exit 3' returned";
    assert!(failed.stderr.contains(blame), "{failed:?}");

    // `ONBUILD` and a label add steps that the Dockerfile does not have.
    h1.ok("printf 'FROM busybox\\nONBUILD RUN true\\n' | DOCKER_BUILDKIT=0 docker build -t base -");
    let shown = h1.ok("printf 'from base\\nRUN echo -n x\\nFROM base\\nCOPY --from=0 /bin/busybox /x\\n' | DOCKER_BUILDKIT=0 docker build --label a=b -");
    assert!(
        shown.contains("# Executing 1 build trigger") && shown.contains("Step 5/5 : LABEL a=b"),
        "{shown}"
    );
    lab.assert_clean();
}
