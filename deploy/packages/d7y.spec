# `cargo xtask dist` fills in the words between @ signs, and defines d7y_files.

# The programs are already stripped, and may be built for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm

Name: d7y
Version: @VERSION@
Release: 1
Summary: Lazy, peer-to-peer container image distribution
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= @GLIBC@
Requires: libgcc_s.so.1()(64bit)
Recommends: ca-certificates

%description
d7y starts containers before their images are downloaded, and shares image
layers and files between hosts. Installing this package starts nothing: run
"d7y setup" to configure the host.

%install
cp -al "%{d7y_files}/usr" "%{buildroot}/"

%files
%defattr(-,root,root)
/usr/bin/d7y*
%dir /usr/share/doc/d7y
%license /usr/share/doc/d7y/LICENSE
/usr/share/doc/d7y/d7y.cdx.json

%post
@POSTINST@

%preun
@PRERM@
