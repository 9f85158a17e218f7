//! The kubelet's image service, which keeps lazy loading from surprising a pod (`docs/adr/0059`).
//!
//! `gate` delays the kubelet's calls for an image until the pod can start safely, by the rule in `rule`.

mod gate;
mod image_service;
mod rule;

pub(crate) use image_service::ImageService;
