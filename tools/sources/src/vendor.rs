//! The stores of Alibaba, Huawei and Tencent, by the API of S3 that they have (`docs/adr/0025`).

use anyhow::{Result, bail, ensure};
use d7y_volume::Reason;
use object_store::aws::AmazonS3Builder;
use url::Url;

use super::args::Storage;
use super::problem::Problem;

/// For an endpoint whose name tells no region.
const ANY_REGION: &str = "us-east-1";

pub struct Vendor {
    /// The variables for a key's id, its secret and its token, of the store's own tools and of the cloud's.
    keys: [[&'static str; 3]; 2],
    endpoint: &'static str,
    region: &'static str,
    /// The name of an endpoint, before and after its region.
    host: [&'static str; 2],
    pub advice: &'static str,
}

const OSS: Vendor = Vendor {
    keys: [
        ["OSS_ACCESS_KEY_ID", "OSS_ACCESS_KEY_SECRET", "OSS_SESSION_TOKEN"],
        ["ALIBABA_CLOUD_ACCESS_KEY_ID", "ALIBABA_CLOUD_ACCESS_KEY_SECRET", "ALIBABA_CLOUD_SECURITY_TOKEN"],
    ],
    endpoint: "OSS_ENDPOINT",
    region: "OSS_REGION",
    host: ["oss-", ".aliyuncs.com"],
    advice: "OSS credentials come from OSS_ACCESS_KEY_ID and OSS_ACCESS_KEY_SECRET, and the endpoint from OSS_ENDPOINT or OSS_REGION",
};

const OBS: Vendor = Vendor {
    keys: [
        ["OBS_ACCESS_KEY_ID", "OBS_SECRET_ACCESS_KEY", "OBS_SECURITY_TOKEN"],
        ["HUAWEICLOUD_SDK_AK", "HUAWEICLOUD_SDK_SK", "HUAWEICLOUD_SDK_SECURITY_TOKEN"],
    ],
    endpoint: "OBS_ENDPOINT",
    region: "OBS_REGION",
    host: ["obs.", ".myhuaweicloud.com"],
    advice: "OBS credentials come from OBS_ACCESS_KEY_ID and OBS_SECRET_ACCESS_KEY, and the endpoint from OBS_ENDPOINT or OBS_REGION",
};

const COS: Vendor = Vendor {
    keys: [
        ["COS_SECRET_ID", "COS_SECRET_KEY", "COS_SESSION_TOKEN"],
        ["TENCENTCLOUD_SECRET_ID", "TENCENTCLOUD_SECRET_KEY", "TENCENTCLOUD_SESSION_TOKEN"],
    ],
    endpoint: "COS_ENDPOINT",
    region: "COS_REGION",
    host: ["cos.", ".myqcloud.com"],
    advice: "COS credentials come from COS_SECRET_ID and COS_SECRET_KEY, and the endpoint from COS_ENDPOINT or COS_REGION; a bucket is named NAME-APPID",
};

impl Vendor {
    pub fn of(scheme: &str) -> &'static Self {
        match scheme {
            "oss" => &OSS,
            "obs" => &OBS,
            _ => &COS,
        }
    }

    /// Nothing of `AWS_*` is read: those keys are for another cloud.
    pub fn builder(
        &self,
        bucket: &str,
        flags: &Storage,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<AmazonS3Builder> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let given = [&flags.access_key_id, &flags.access_key_secret, &flags.session_token].map(Clone::clone);
        // The three belong together: all are of the first place that has any.
        let mut places = std::iter::once(given).chain(self.keys.map(|names| names.map(variable)));
        let Some([Some(id), Some(secret), token]) = places.find(|place| place.iter().any(Option::is_some))
        else {
            bail!(
                "give the access key's id, secret and optional token either all as flags or all as environment variables\n{}",
                self.advice
            );
        };
        // So do these two: an endpoint is of one region.
        let (endpoint, region) = match (flags.endpoint.clone(), flags.region.clone()) {
            (None, None) => (variable(self.endpoint), variable(self.region)),
            given => given,
        };
        let (endpoint, region) = self.place(bucket, endpoint, region)?;
        let builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_virtual_hosted_style_request(true)
            .with_endpoint(endpoint)
            .with_region(region)
            .with_access_key_id(id)
            .with_secret_access_key(secret);
        Ok(token.into_iter().fold(builder, AmazonS3Builder::with_token))
    }

    /// The URL of a bucket, and its region. None of the three takes a bucket in the path.
    fn place(
        &self,
        bucket: &str,
        endpoint: Option<String>,
        region: Option<String>,
    ) -> Result<(String, String)> {
        let is_label = bucket.bytes().all(|letter| letter.is_ascii_alphanumeric() || b"-.".contains(&letter));
        ensure!(is_label, "a bucket name may contain only letters, digits, dots and hyphens");
        let [before, after] = self.host;
        let endpoint = endpoint.or_else(|| Some(format!("{before}{}{after}", region.as_ref()?)));
        let endpoint = endpoint.ok_or_else(|| {
            let message = format!("--storage-endpoint is missing\n{}", self.advice);
            Problem::with_message(Reason::Endpoint, "the store has neither an endpoint nor a region", message)
        })?;
        let url =
            Url::parse(&if endpoint.contains("://") { endpoint } else { format!("https://{endpoint}") }).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https") && url.path() == "/");
        let Some((url, host)) = url.as_ref().and_then(|url| Some((url, url.domain()?))) else {
            bail!(
                "the endpoint must be a host name such as {before}REGION{after}; for a store at an IP address, use s3://"
            );
        };
        let named =
            host.trim_start_matches("s3.").strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
        let region =
            region.unwrap_or_else(|| named.unwrap_or(ANY_REGION).trim_end_matches("-internal").to_owned());
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        Ok((format!("{}://{bucket}.{host}{port}", url.scheme()), region))
    }
}
