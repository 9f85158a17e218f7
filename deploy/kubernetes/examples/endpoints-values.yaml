# Values for d7y's chart that open the hub endpoint, the proxy and the S3 gateway to pods: docs/how-to/kubernetes.md.
node:
  endpoints: {hub: true, proxy: true, s3: true}
  configSecret: d7y-peer
