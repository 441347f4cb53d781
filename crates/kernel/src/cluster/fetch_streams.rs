//! The bulk streams that fetches hold.

use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_transport::bulk::{BulkStreamId, BulkStreams};

/// A cancelled task cannot end its stream itself.
#[derive(Default)]
pub(super) struct FetchStreams {
    pub downloads: Vec<Rc<BulkStreamId>>,
    pub uploads: Vec<Rc<BulkStreamId>>,
}

impl FetchStreams {
    pub(super) fn abort_dropped(&mut self, bulk: &mut BulkStreams) {
        for streams in [&mut self.downloads, &mut self.uploads] {
            for id in streams.extract_if(.., |id| Rc::strong_count(id) == 1) {
                bulk.abort(*id);
            }
        }
    }
}
