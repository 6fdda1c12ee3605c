#!/bin/sh
# fetch.sh MODULE VERSION FOLDER: makes a copy of a Go module in which its own tests can be built.
set -eu
module=$1 version=$2 folder=$3
[ ! -e "$folder" ] || exit 0
echo "fetching $module $version" >&2
cd /
go mod download "$module@$version"
rm -rf "$folder.part"
mkdir -p "$(dirname "$folder")"
cp -r --no-preserve=mode "$(go env GOMODCACHE)/$module@$version" "$folder.part"
cd "$folder.part"
rm -rf go.work go.work.sum vendor
if [ "$module" = k8s.io/kubernetes ]; then
	# Its libraries are modules of their own. One test looks for data in the folder of the first.
	libraries=v0.${version#v1.}
	sed -i "s|=> ./staging/src/\(k8s.io/.*\)|=> \1 $libraries|" go.mod
	(cd / && go mod download "k8s.io/api@$libraries")
	mkdir -p staging/src/k8s.io/api
	cp -r --no-preserve=mode "$(go env GOMODCACHE)/k8s.io/api@$libraries/testdata" staging/src/k8s.io/api/
fi
mv "$folder.part" "$folder"
