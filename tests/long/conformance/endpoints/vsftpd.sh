# `d7y get` from vsftpd, which has no MLSD, and with TLS wants the data's connection to resume the session of the control's.
. "$(dirname "$0")/../../../e2e/endpoints/lab.sh"
ORIGINS="origin: {registries: [{host: 'files.example:21', caFile: $HOME/lab.crt}, {host: files.example, caFile: $HOME/lab.crt}]}"
swarm
for name in large 'sub/with space' sub/deep/zürich; do random "www/pub/$name" 5000001; done
touch www/pub/empty && mkdir empty && chmod a+x ~

printf '%s\n' listen=YES anonymous_enable=YES anon_root=~/www ftp_username=daemon secure_chroot_dir=~/empty seccomp_sandbox=NO \
    ssl_enable=YES allow_anon_ssl=YES require_ssl_reuse=YES rsa_cert_file=~/origin.crt rsa_private_key_file=~/origin.key >vsftpd.conf

for scheme in ftp ftpes; do
    [ $scheme = ftp ] || printf '%s\n' force_anon_logins_ssl=YES force_anon_data_ssl=YES >>vsftpd.conf
    "$TOOLS/doors/vsftpd/usr/sbin/vsftpd" ~/vsftpd.conf &>vsftpd.log 0>&1 &
    server=$!
    await curl -sk --ssl ftp://files.example/
    before=$(received seed origin)
    for node in one two; do
        at $node get --disable-back-to-source $scheme://files.example/pub/ -o $scheme.$node.out
        diff -r $scheme.$node.out www/pub
    done
    is "$(($(received seed origin) - before)) $(received one origin) $(received two origin)" = "15000003 0 0"
    refused 'check the path' at one get $scheme://files.example/pub/none
    kill $server
    wait $server || true
done
