//! The kubelet's image service, which keeps lazy loading from surprising a pod (`docs/adr/0059`).
//!
//! `gate` delays the kubelet's calls for an image until the pod can start safely, by the rule in `rule`.
//! `withheld` keeps a private image from other pods until such a delayed pull has succeeded.
//! `outage` completes a pull from the cluster while the registry is down.

mod gate;
mod image_service;
mod outage;
mod rule;
mod withheld;

pub(crate) use image_service::ImageService;
