//! The manifests of files, on their owner's shard.

use firedrill_proto::chat::v1::{CreateFileRequest, DeleteFileRequest};

use super::{Applier, Step, granted};
use crate::chat::{
    keys::Key,
    records::FileManifest,
    refused::Refused,
    reply::Reply,
    store,
    validate::{CHUNK_BYTES, FILE_BYTES_MAX, FILES_MAX},
};

impl Applier<'_> {
    pub(super) fn create_file(&mut self, request: &CreateFileRequest) -> Step<Reply> {
        let (user, id, size) = (
            granted!(self.account_holder(request.caller)?).user,
            request.id,
            request.size,
        );
        if size > FILE_BYTES_MAX {
            return Ok(Err(Refused::FileTooLarge { bytes: size }));
        }
        if request.checksums.len() as u64 != size.div_ceil(CHUNK_BYTES) {
            return Ok(Err(Refused::Malformed {
                what: "a file needs one checksum for each 128 KiB",
            }));
        }
        if let Some(first) = store::get::<FileManifest>(self.table, &Key::file(user, id))? {
            let is_retry = first.size == size && first.checksums == request.checksums;
            return Ok(is_retry
                .then_some(Reply::Done)
                .ok_or(Refused::ClientIdReused { client_id: id }));
        }
        if self.meta.files_created - self.meta.files_deleted >= FILES_MAX {
            return Ok(Err(Refused::Full {
                what: "the shard's list of files",
                max: FILES_MAX,
            }));
        }
        self.meta.files_created += 1;
        let manifest = FileManifest {
            number: self.meta.files_created,
            user,
            id,
            size,
            checksums: request.checksums.clone(),
        };
        store::put(self.table, &Key::file(user, id), &manifest)?;
        Ok(Ok(Reply::Done))
    }

    pub(super) fn delete_file(&mut self, request: &DeleteFileRequest) -> Step<Reply> {
        let user = granted!(self.account_holder(request.caller)?).user;
        self.meta.files_deleted += u64::from(store::remove(self.table, &Key::file(user, request.id))?);
        Ok(Ok(Reply::Done))
    }
}
