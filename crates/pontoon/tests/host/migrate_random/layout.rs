//! Spreads Docker's folders over disks, as administrators do.

use serde_json::{Value, json};

use crate::common::Shell as _;
use crate::common::random::Random;
use crate::server::Server;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Plain,
    Link,
    Mount,
    BindMount,
}

const PLACES: [Place; 4] = [Place::Plain, Place::Link, Place::Mount, Place::BindMount];

#[derive(Debug)]
pub struct Layout {
    root: &'static str,
    /// The folders that are on a disk of their own.
    places: Vec<(String, Place)>,
    /// A folder on each disk that a move may write to.
    pub disks: Vec<String>,
}

impl Layout {
    /// Places Docker's root and its folder `volumes`.
    pub fn new(server: &Server, random: &mut Random) -> Self {
        let mut layout = Self {
            root: "/var/lib/docker",
            places: Vec::new(),
            disks: vec!["/var/lib".into()],
        };
        if random.one_in(5) {
            layout.root = "/mnt/data/docker";
            layout.disks.push("/mnt/data".into());
            server.add_disk("/mnt/data", 512);
        } else {
            layout.place(server, random.pick(&PLACES), "");
        }
        if random.one_in(2) {
            layout.place(server, random.pick(&PLACES), "/volumes");
        }
        layout
    }

    pub fn settings(&self) -> Value {
        if self.root == "/var/lib/docker" {
            return json!({});
        }
        json!({"data-root": self.root})
    }

    /// Places the folder or the data of an empty volume.
    pub fn place_volume(&mut self, server: &Server, random: &mut Random, name: &str) {
        let mut part = random.pick(&["", "/_data"]);
        let place = random.pick(&PLACES);
        // At its next start, dockerd itself loses a volume whose folder is a link.
        if place == Place::Link {
            part = "/_data";
        }
        self.place(server, place, &format!("/volumes/{name}{part}"));
        server.ok(&format!("mkdir -p {}/volumes/{name}/_data", self.root));
    }

    fn place(&mut self, server: &Server, place: Place, below_root: &str) {
        if place == Place::Plain {
            return;
        }
        let folder = format!("{}{below_root}", self.root);
        let disk = format!("/mnt/disk{}", self.disks.len());
        server.ok(&format!("rm -rf {folder} && mkdir -p {folder}"));
        if place == Place::Mount {
            server.add_disk(&folder, 512);
            // A filler in a volume's folder would move with the volume.
            if below_root.is_empty() {
                self.disks.push(folder.clone());
            }
        } else {
            server.add_disk(&disk, 512);
            let attach = if place == Place::Link {
                format!("rmdir {folder} && ln -s")
            } else {
                "mount --bind".into()
            };
            server.ok(&format!(
                "mkdir {disk}/files && {attach} {disk}/files {folder}"
            ));
            self.disks.push(disk);
        }
        self.places.push((folder, place));
    }
}
