# shellcheck shell=sh
# Clears out what a removed .deb has left. A later purge would delete the flags and the links that start the units.
# The script of a release up to 0.6.0 would also delete the data root.
flags=/etc/default/pontoon
script=$(dpkg-query --control-path pontoon postrm)
[ -z "$script" ] || rm "$script"
[ ! -e $flags ] || cp -p $flags $flags.kept
trap '[ ! -e $flags.kept ] || mv $flags.kept $flags' EXIT
dpkg --purge pontoon
# With these, a later package would not enable its units.
find /var/lib/systemd -path '*/deb-systemd-helper-enabled/*' -name 'pontoon.s*' -delete
