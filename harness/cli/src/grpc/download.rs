//! Copies the files of a finished run from its controller.

use std::path::{Component, Path};

use firedrill_backend::BoxError;
use firedrill_proto::firedrill::v1::{DownloadArtifactRequest, ListArtifactsRequest};
use tokio::io::AsyncWriteExt as _;

use super::Client;

/// Writes the artifacts of `run` to the empty directory `dir`.
pub(crate) async fn download(client: &mut Client, run: &str, dir: &Path) -> Result<(), BoxError> {
    let listed = client
        .list_artifacts(ListArtifactsRequest { run: run.to_owned() })
        .await?;
    let mut artifacts = listed.into_inner().artifacts;
    // `--resume` takes this file as the sign of a complete run.
    artifacts.sort_by_key(|it| it.name == "run.json");
    for artifact in artifacts {
        let name = artifact.name;
        if !Path::new(&name)
            .components()
            .all(|it| matches!(it, Component::Normal(_)))
        {
            return Err(format!("`{name}` is not a path within a run directory").into());
        }
        let path = dir.join(&name);
        tokio::fs::create_dir_all(path.parent().unwrap_or(dir)).await?;
        let mut file = tokio::fs::File::create_new(path).await?;
        let request = DownloadArtifactRequest {
            run: run.to_owned(),
            name,
        };
        let mut parts = client.download_artifact(request).await?.into_inner();
        while let Some(part) = parts.message().await? {
            file.write_all(&part.data).await?;
        }
        file.flush().await?;
    }
    Ok(())
}
