//! The manager's part of `pontoon node leave` and `rm`.

use engine_types::Result;
use engine_types::leaving::Leaving;
use serde::de::IgnoredAny;

use super::lookup::find;
use crate::node::Cluster;
use crate::remote::LONG_WAIT;
use crate::tasks::Question;

impl Cluster {
    /// Says what the swarm would lose with these nodes. A brief answer leaves out their data, for which all nodes have to be asked.
    pub async fn leaving(&self, nodes: &[String], is_brief: bool) -> Result<Leaving> {
        let view = self.view().await?;
        let mut ids = Vec::new();
        for node in nodes {
            ids.push(find(&view.nodes, node)?.id.clone());
        }
        if is_brief {
            return Ok(swarm::assess_leaving(&view, &ids, None));
        }
        // Silence must not be taken for a node without data.
        let mut required = Vec::new();
        for node in self.engines()? {
            if node.is_ready && node.is_offered && ids.contains(&node.id) {
                let question = Question::Volumes {
                    names: Some(Vec::new()),
                };
                self.ask_one::<IgnoredAny>(&node.id, &question, LONG_WAIT)
                    .await?;
                required.push(node.id);
            }
        }
        let question = Question::Places {
            places: swarm::written_folders(&view).into_iter().collect(),
            wants_digests: false,
        };
        let mut survey = swarm::Survey::default();
        for (node, found) in self.ask(ids.clone(), &question, LONG_WAIT).await? {
            survey.folders.insert(node, found.unwrap_or_default());
        }
        (survey.copies, _) = self.volume_copies(&required).await?;
        Ok(swarm::assess_leaving(&view, &ids, Some(&survey)))
    }
}
