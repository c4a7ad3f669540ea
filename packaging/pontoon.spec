# Packages what `packaging/build` has put into the source directory. The programs are not changed.
%global __os_install_post %{nil}
%global _build_id_links none
%bcond_with runc

Name: pontoon
Version: %{pontoon_version}
Release: 1
Summary: Docker-compatible container engine with multi-host networking
%if %{with runc}
License: Apache-2.0 AND MIT AND BSD-2-Clause AND BSD-3-Clause AND LGPL-2.1-only AND LGPL-2.1-or-later AND MPL-2.0
%else
License: Apache-2.0 AND MIT
Requires: (runc or crun)
%endif
Requires: ca-certificates, procps-ng, systemd
Requires(pre): shadow-utils
Recommends: catatonit, git-core, xz

%description
Pontoon runs containers, their networks and services on one host or many. The
docker command, Compose and the SDKs drive it unchanged.

This package installs beside Docker: the API is on /run/pontoon.sock.

%package docker
Summary: Pontoon in place of Docker's engine
BuildArch: noarch
Requires: pontoon >= %{version}
Conflicts: docker-ce, moby-engine, podman-docker

%description docker
Lets Pontoon answer on /run/docker.sock, and gives it the names docker.service
and docker.socket. Removing this package takes both back.

%install
cd %{_sourcedir}
mkdir -p %{buildroot}
cp -a root/. %{buildroot}
install -Dm644 -t %{buildroot}/usr/share/doc/pontoon *.md docs/* LICENSE* debian/copyright

%pre
#include before-package.sh

%post
if [ "$1" = 1 ]; then
	systemctl enable --quiet pontoon.socket pontoon.service
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
	if [ "$1" != 1 ]; then
		if ! systemctl is-active --quiet pontoon.service || pontoon install --check; then
			systemctl try-restart pontoon.service
		else
			echo "The daemon was not restarted. Do what the error says, and run: systemctl restart pontoon" >&2
		fi
	elif [ -e /run/docker.pid ]; then
		echo "Docker runs, so Pontoon has not started. To see how the host would move, run: pontoon migrate"
	else
		systemctl start pontoon.socket pontoon.service
	fi
fi
#include dockers-place.sh
# An earlier release may have moved the host.
if has_dockers_name; then
	take_dockers_place
fi

%preun
if [ "$1" = 0 ]; then
	systemctl disable --quiet --now pontoon.socket pontoon.service
#include end-containers.sh
#include dockers-place.sh
	leave_dockers_place
	echo "$data_root stays, with the volumes, containers, images and the swarm's state. Delete it to give them up."
fi

%post docker
#include dockers-place.sh
take_dockers_place

%preun docker
#include dockers-place.sh
if [ "$1" = 0 ]; then
	leave_dockers_place
fi

%files
%config(noreplace) /etc/default/pontoon
/usr/bin/pontoon
/usr/lib/systemd/system/docker-.scope.d
/usr/lib/systemd/system/pontoon.service
/usr/lib/systemd/system/pontoon.socket
%if %{with runc}
/usr/libexec/pontoon
%endif
/usr/share/bash-completion/completions/*
/usr/share/doc/pontoon
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man1/*
/usr/share/zsh/site-functions/*

%files docker
