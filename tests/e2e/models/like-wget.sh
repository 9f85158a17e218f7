# shellcheck shell=bash disable=SC1091,SC2154
# `d7y get` and `d7y mount` give the same files as wget, curl, sha256sum and oras do for the same input.
. "$(dirname "$0")/lab.sh"
random www/pub/1.0+cpu/sub/b 5; random 'www/pub/take #2' 6; random www/pub/lost+found/c 7
random www/pub/$'caf\xe9' 8; random www/pub/$'caf\xe8' 9; random 'www/pub/back\slash' 10
touch -d 2020-01-01 www/pub/*
DATED=1 web
# shellcheck disable=SC2119 # The registry needs none of its optional settings.
registry
peer seed; STORE=0B peer one
same() { diff -r --no-dereference expected got && rm -r expected got; }

# A page that escapes other characters than the user, has no slash after directories, and lists one that cannot be read.
mkdir -p www/a+b/sub && random www/a+b/sub/x 3
echo '<a href="/a%2Bb/sub">sub</a> <a href="gone/">gone</a>' >www/a+b/index.html
refused gone at one get -r "$HTTP/a+b/" -o got
at one get -r "$HTTP/a+b/" -o got --exclude gone
is "$(find got -type f)" = got/sub/x; cmp got/sub/x www/a+b/sub/x; rm -r got

# One page with both styles of links. Only the responses show which of them are directories.
random www/mixed/slash/x 3; random www/mixed/v1.2/y 4; random www/mixed/docs.html/z 5
echo '<a href="slash/x">x</a>' >www/mixed/page.html
echo '<a href="../">up</a> <a href="slash/">a</a> <a href="v1.2">b</a> <a href="docs.html">c</a> <a href="page.html">d</a>' >www/mixed/index.html
at one get -r "$HTTP/mixed/" -o got
diff -r -x index.html www/mixed got; rm -r got

# A link's query is sent, as with wget. Two queries for one name are two files, which keep their queries in their names.
echo '<a href="?C=N">name</a> <a href="?C=S">size</a> <a href="weights?Signature=good#top">a</a>' >www/signed/index.html
at one get -r "$HTTP/signed/?Signature=good" -o got
is "$(find got -type f)" = got/weights; cmp got/weights www/signed/weights; rm -r got
random www/twice/get 3
echo '<a href="get">a</a> <a href="get?id=1">b</a> <a href="get?id=2">c</a>' >www/twice/index.html
at one get -r "$HTTP/twice/" -o got
is "$(find got -type f | sort | xargs)" = 'got/get got/get?id=1 got/get?id=2'; rm -r got

# Files that -r cannot find are reported.
random www/paged/a 3; random www/paged/site/hidden 4
echo '<a href="a">a</a> <a href="site/">site</a> <a href="?page=2">next</a>' >www/paged/index.html
echo '<a href="../">up</a>' >www/paged/site/index.html
at one get -r "$HTTP/paged/" -o got 2>said
grep -q 'skipping .*/paged/site/' said
is "$(find got -type f)" = got/a; rm -r got
refused 'listed at .*/paged/site/; only HTML' at one get -r "$HTTP/paged/site/" -o got
refused 'needs a directory' at one get -r "$HTTP/paged/a" -o got

# The usual redirect to HTTPS keeps the caller's headers, as with wget.
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lab -addext subjectAltName=IP:127.0.0.1 -keyout tls.key -out tls.crt 2>/dev/null
cat >tls.conf <<'END'
daemon off; user root; pid tls.pid; events {}
http {
    access_log off; client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    server { listen 127.0.0.1:80; return 301 https://127.0.0.1$request_uri; }
    server {
        listen 127.0.0.1:443 ssl; ssl_certificate tls.crt; ssl_certificate_key tls.key; root www; autoindex on;
        if ($http_authorization != good) { return 401; }
    }
}
END
nginx -e error.log -c tls.conf -p ~ &
await curl -s 127.0.0.1
echo "{local: {socket: none.sock}, origin: {registries: [{host: 127.0.0.1, caFile: $HOME/tls.crt}]}}" >tls.yaml
wget -q -r -np -nH --cut-dirs 2 -R 'index.html*' -e robots=off --no-check-certificate --header 'Authorization: good' -P expected http://127.0.0.1/pub/1.0+cpu/
at tls get -r http://127.0.0.1/pub/1.0+cpu/ -H 'Authorization: good' -o got
same

# Errors about a file do not mention registries, blobs or layers.
for url in http://127.0.0.1:1/a http://mistyped.invalid/a ftp://127.0.0.1:1/a hdfs://127.0.0.1:1/a "$HTTP/none" "$HTTP/login/" hf://org/modle ms://org/modle/a; do
    refused . at one get "$url" -o none
    is -z "$(grep -iE 'registr|blob|layer' said || true)"
done

wget -q -r -np -nH --cut-dirs 1 -R 'index.html*' -e robots=off -P expected "$HTTP/pub/"
at one get -r "$HTTP/pub" -o got
same
printf '%s\r\n' "$HTTP/pub/take%20%232" '' "$HTTP/pub/caf%E9" "$HTTP/pub/caf%E8" >list
wget -q -P expected -i list
at one get -i list -o got
same
mkdir got
wget -q -P expected "$HTTP/pub/take%20%232"
at one get "$HTTP/pub/take%20%232" -o got
same

printf 'Cookie: a=b\r\n\r\nAuthorization:\r\n' >headers
is "$(at one get "$HTTP/echo" -H @headers -o - | cut -d' ' -f2)" = "$(curl -s "$HTTP/echo" -H @headers | cut -d' ' -f2)"
echo 'Accept-Encoding: gzip' >>headers
refused 'line 4 of headers: d7y controls' at one get "$HTTP/echo" -H @headers

for format in --text --binary --tag; do
    (cd www/pub && find . -type f -exec sha256sum "$format" {} +) >sums
    at one get -r "$HTTP/pub/" -o got --checksums sums
    (cd got && sha256sum --strict --quiet -c ../sums) && rm -r got
done
cp sums www/pub/SHA256SUMS
at one get -r "$HTTP/pub/" -o got --checksums sums
cmp sums got/SHA256SUMS
rm -r got www/pub/SHA256SUMS
echo '# nothing' >empty-list
refused 'no files are listed in "empty-list"' at one get -i empty-list
{ cat sums; sha256sum list; } >more-sums
refused 'not listed: "list"' at one get -r "$HTTP/pub/" -o got --checksums more-sums
refused 'not listed: "list"' at one mount "$HTTP/pub/" mounted --checksums more-sums
sed -i "s/$(sha256 www/pub/lost+found/c)/$(sha256 list)/" sums
refused lost+found/c at one get -r "$HTTP/pub/" -o got --checksums sums
rm -r got

# The directory `.`, a symbolic link, and a layer without a name.
random model/sub/w 100; ln -s sub/w model/latest
(cd model && oras push --plain-http "$REGISTRY/model:1" .)
oras manifest fetch --plain-http "$REGISTRY/model:1" | jq '.layers += [.config | del(.data)]' >manifest.json
oras manifest push --plain-http "$REGISTRY/model:2" manifest.json
oras pull --plain-http "$REGISTRY/model:2" -o expected
at one get "oci://$REGISTRY/model:2" -o got
is -L got/latest; same

# This peer has the default store.limit.
at one mount --prefetch "$HTTP/pub/take%20%232" mounted
cmp 'mounted/take #2' 'www/pub/take #2'
