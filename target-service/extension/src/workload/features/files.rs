//! The `file` load. Contents are generated and hashed chunk by chunk, so no file is ever in memory.

use std::sync::Arc;

use async_trait::async_trait;
use firedrill_core::base::RngStreams;
use firedrill_proto::chat::v1::{CreateFileRequest, ReadFileRequest, WriteFileRequest};
use rand::Rng as _;
use target_service::{chat::validate::CHUNK_BYTES, node::Reason};
use tokio::sync::Mutex;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::{Called, Feature, FileEntry, devices::Devices};
use crate::history::Observation;

pub(super) struct Files {
    size: u64,
    count: u64,
    /// Random bytes, from which each chunk differs by its first eight.
    block: Vec<u8>,
    users: Vec<Mutex<User>>,
}

#[derive(Default)]
struct User {
    transfer: Option<Transfer>,
    uploaded: u64,
    downloaded: u64,
    /// The files whose final download has begun.
    verified: u64,
}

impl User {
    /// Notes why a chunk was refused. Returns whether the upload is gone without an explanation.
    fn note_refusal(&mut self, reason: &str) -> bool {
        if let Some(transfer) = &mut self.transfer {
            transfer.met_full_disk |= reason == Reason::DiskFull.as_str();
        }
        let gone = self.transfer.take_if(|_| reason == Reason::NoSuchFile.as_str());
        gone.is_some_and(|it| !it.met_full_disk)
    }
}

struct Transfer {
    item: u64,
    stage: Stage,
    next: u32,
    hasher: Box<Xxh3Default>,
    /// Whether the service has said that it deletes this upload for lack of space.
    met_full_disk: bool,
}

impl Transfer {
    fn new(item: u64, stage: Stage) -> Self {
        Self {
            item,
            stage,
            next: 0,
            hasher: Box::default(),
            met_full_disk: false,
        }
    }
}

enum Stage {
    /// With the checksums so far.
    Announce(Vec<u64>),
    Upload,
    Download,
}

impl Files {
    pub(super) fn new(settings: &FileEntry, streams: RngStreams) -> Self {
        let mut block = vec![0; CHUNK_BYTES as usize];
        streams.stream("files").fill_bytes(&mut block);
        Self {
            size: settings.size.bytes(),
            count: settings.count.into(),
            block,
            users: (0..settings.users).map(|_| Mutex::default()).collect(),
        }
    }

    fn chunk(&self, item: u64, number: u32) -> Vec<u8> {
        let mut data = self.block.clone();
        data[..8].copy_from_slice(&xxh3_64(format!("{item} {number}").as_bytes()).to_le_bytes());
        data.truncate(self.size.saturating_sub(u64::from(number) * CHUNK_BYTES) as usize);
        data
    }

    fn begin(&self, devices: &Devices, owner: u64, file: u64, stage: Stage) -> Option<Transfer> {
        Some(Transfer::new(devices.item(owner * self.count + file), stage))
    }

    /// Makes the next call of the user's transfer.
    async fn advance(&self, devices: &Devices, owner: u64, user: &mut User) -> Called {
        let Some(Transfer {
            item,
            stage,
            next,
            hasher,
            ..
        }) = &mut user.transfer
        else {
            return Ok(());
        };
        let (item, chunk, began, chunks) = (*item, *next, devices.now(), self.size.div_ceil(CHUNK_BYTES) as u32);
        match stage {
            Stage::Announce(checksums) => {
                for number in checksums.len() as u32..chunks {
                    let data = self.chunk(item, number);
                    hasher.update(&data);
                    checksums.push(xxh3_64(&data));
                    tokio::task::yield_now().await;
                }
                devices.record(
                    devices.now(),
                    Observation::Offered {
                        item,
                        hash: hasher.digest(),
                        ttl_ms: None,
                    },
                );
                devices
                    .call(owner, |caller| CreateFileRequest {
                        caller,
                        epoch: 0,
                        id: item,
                        size: self.size,
                        checksums: checksums.clone(),
                    })
                    .await?;
                *stage = Stage::Upload;
            }
            Stage::Upload => {
                let data = self.chunk(item, chunk).into();
                match devices
                    .call(owner, |caller| WriteFileRequest {
                        caller,
                        epoch: 0,
                        id: item,
                        chunk,
                        data,
                    })
                    .await
                {
                    Ok(written) if written.next < chunks => {
                        *next = written.next;
                        devices.record(
                            began,
                            Observation::Uploaded {
                                item,
                                chunks: Some(*next),
                            },
                        );
                    }
                    Ok(_) => {
                        devices.record(began, Observation::Acknowledged { item });
                        (user.transfer, user.uploaded) = (None, user.uploaded + 1);
                    }
                    Err(failure) => {
                        if user.note_refusal(&failure.reason) {
                            devices.record(began, Observation::Uploaded { item, chunks: None });
                        }
                        return Err(failure);
                    }
                }
            }
            Stage::Download => {
                let request = |caller| ReadFileRequest {
                    caller,
                    epoch: 0,
                    user: devices.caller(owner).user,
                    id: item,
                    chunk,
                };
                let data = match devices.call(owner + 1, request).await {
                    Err(failure) if failure.reason == Reason::NoSuchFile.as_str() => bytes::Bytes::new(),
                    read => read?.data,
                };
                hasher.update(&data);
                *next += 1;
                if data.is_empty() || *next == chunks {
                    devices.record(
                        began,
                        Observation::Read {
                            item,
                            hash: (!data.is_empty()).then(|| hasher.digest()),
                        },
                    );
                    (user.transfer, user.downloaded) = (None, user.downloaded + 1);
                }
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Feature for Files {
    fn shard(&self, devices: &Devices, turn: u64) -> String {
        devices.account_shard(turn % self.users.len() as u64)
    }

    async fn attempt(&self, devices: &Arc<Devices>, turn: u64) -> Called {
        let owner = turn % self.users.len() as u64;
        let mut user = self.users[owner as usize].lock().await;
        if user.transfer.is_none() {
            user.transfer = match user.uploaded == user.downloaded && user.uploaded < self.count {
                true => self.begin(devices, owner, user.uploaded, Stage::Announce(Vec::new())),
                false => self.begin(devices, owner, user.downloaded % user.uploaded, Stage::Download),
            };
        }
        self.advance(devices, owner, &mut user).await
    }

    async fn read_back(&self, devices: &Devices) -> Called<bool> {
        for (owner, user) in (0..).zip(&self.users) {
            let user = &mut *user.lock().await;
            user.transfer
                .take_if(|it| user.verified == 0 && matches!(it.stage, Stage::Download));
            if user.transfer.is_none() && user.verified < user.uploaded {
                user.transfer = self.begin(devices, owner, user.verified, Stage::Download);
                user.verified += 1;
            }
            if user.transfer.is_some() {
                return self.advance(devices, owner, user).await.map(|()| true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_explains_the_loss_of_one_upload_only() {
        let mut user = User::default();
        for (refusal, is_unexplained) in [(Reason::DiskFull, false), (Reason::NotLeader, true)] {
            user.transfer = Some(Transfer::new(1, Stage::Upload));
            assert!(!user.note_refusal(refusal.as_str()));
            assert_eq!(user.note_refusal(Reason::NoSuchFile.as_str()), is_unexplained);
        }
    }
}
