#!/bin/sh
# Runs ceph/s3-tests against a node, from a checkout of that suite: ceph.sh TLS_PORT ACCESS_KEY SECRET [PYTEST_OPTION...]
set -eu
S3TEST_CONF=$(mktemp)
export S3TEST_CONF
trap 'rm "$S3TEST_CONF"' EXIT
# Buckets have no owners and no region, so one key plays all users.
sed -E "s/^port =.*/port = $1/; s/^is_secure =.*/is_secure = True/; s/^api_name =.*/api_name =/
    s/^access_key =.*/access_key = $2/; s|^secret_key =.*|secret_key = $3|" s3tests.conf.SAMPLE >"$S3TEST_CONF"
shift 3

none_of() {
    echo "not ($(echo "$@" | sed 's/ / or /g'))"
}

# Left out, by marker or by name: the features that docs/guide/s3.md lists as missing, and Ceph's own.
markers=$(none_of auth_aws2 bucket_encryption bucket_logging bucket_policy delete_marker encryption \
    lifecycle object_lock object_ownership sse_s3 storage_class tagging versioning)
names=$(none_of _acl access_bucket cors current head_extended lifecycle logging object_lock owner policy post_object \
    public read_through restore tagging tenant torrent unordered usage version)
python3 -m pytest s3tests/functional/test_headers.py s3tests/functional/test_s3.py -m "$markers" -k "$names" "$@"
