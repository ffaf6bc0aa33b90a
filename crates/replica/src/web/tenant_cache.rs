//! Keeps the settings of a layer's tenants, so that a request need not build their cookie names.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::layer::Settings;
use crate::error::OpenError;
use crate::limits::{CACHED_TENANT_BYTES_MAX, TENANTS_CACHED_MAX};

/// The settings by the name of their tenant. A full cache starts again.
#[derive(Default)]
pub(super) struct TenantCache(RwLock<HashMap<String, Arc<Settings>>>);

impl TenantCache {
    pub(super) fn get_or_build(
        &self,
        name: &str,
        build: impl FnOnce() -> Result<Settings, OpenError>,
    ) -> Result<Arc<Settings>, OpenError> {
        if let Some(settings) = self.0.read().get(name) {
            return Ok(settings.clone());
        }
        let settings = Arc::new(build()?);
        if name.len() <= CACHED_TENANT_BYTES_MAX {
            let mut cached = self.0.write();
            if cached.len() >= TENANTS_CACHED_MAX {
                cached.clear();
            }
            cached.insert(name.to_owned(), settings.clone());
        }
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bound_tenants_cached_max() {
        let node = crate::Replica::local().await.unwrap();
        let cache = TenantCache::default();
        let get =
            |name: &str| cache.get_or_build(name, || Ok(Settings::new(node.clone()))).unwrap();
        for number in 0..=TENANTS_CACHED_MAX {
            let name = number.to_string();
            assert!(Arc::ptr_eq(&get(&name), &get(&name)));
            assert!(cache.0.read().len() <= TENANTS_CACHED_MAX);
        }
        let long = "x".repeat(CACHED_TENANT_BYTES_MAX + 1);
        assert!(Arc::ptr_eq(&get(&long[1..]), &get(&long[1..])));
        assert!(!Arc::ptr_eq(&get(&long), &get(&long)));
    }
}
