# sslyze and testssl.sh judge the TLS that the proxy speaks for a decrypted host.
LIMIT=${LIMIT:-900}
. "$(dirname "$0")/../../../e2e/endpoints/lab.sh"
site; peer seed; peer one "${PROXYING//PORT/4201}"; relay
sslyze --https_tunnel http://127.0.0.1:4201 --certinfo --certinfo_ca_file ca.crt --mozilla_config intermediate files.example &>sslyze.log
grep -q 'Issuer: *d7y proxy authority' sslyze.log
grep -q 'Supplied CA file.*OK' sslyze.log
grep -q 'OK - Compliant' sslyze.log
echo "sslyze: compliant with Mozilla's intermediate configuration"

testssl --quiet --color 0 --nodns min --ip 127.0.0.2 --add-ca ca.crt --protocols --std --fs --server-defaults --vulnerable \
    --jsonfile testssl.json files.example >testssl.log
# A certificate of seven days is near its end and has no list of revocations; the engine is that of testssl's own OpenSSL.
KNOWN='^(cert_expirationStatus|cert_notAfter|cert_revocation|engine_problem)$'
is -z "$(jq -r --arg known "$KNOWN" '.[] | select((.severity | IN("OK", "INFO")) or (.id | test($known)) | not)' testssl.json)"
jq -e 'any(.id == "cert_caIssuers" and (.finding | test("d7y"))) and any(.id == "RC4")' testssl.json >/dev/null
echo "testssl: $(jq -r '.[].severity' testssl.json | sort | uniq -c | xargs)"
