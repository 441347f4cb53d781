// The AWS SDK for JavaScript with its default options; defaults.py provides the files and the environment.
const assert = require("node:assert/strict");
const fs = require("node:fs");
const { S3, paginateListObjectsV2 } = require("@aws-sdk/client-s3");

async function main() {
  const [client, Bucket, file] = [new S3(), "javascript", "files/folder/data"];
  const data = fs.readFileSync(file);
  await client.createBucket({ Bucket });
  // A buffer has its checksum in a header, and a stream in a trailer.
  await client.putObject({ Bucket, Key: "buffer", Body: data });
  await client.putObject({ Bucket, Key: "stream", Body: fs.createReadStream(file) });
  const upload = { Bucket, Key: "upload" };
  upload.UploadId = (await client.createMultipartUpload(upload)).UploadId;
  const { ETag } = await client.uploadPart({ ...upload, PartNumber: 1, Body: fs.createReadStream(file) });
  await client.completeMultipartUpload({ ...upload, MultipartUpload: { Parts: [{ PartNumber: 1, ETag }] } });
  const keys = [];
  for await (const page of paginateListObjectsV2({ client, pageSize: 2 }, { Bucket })) {
    keys.push(...page.Contents.map((it) => it.Key));
  }
  assert.deepEqual(keys, ["buffer", "stream", "upload"]);
  for (const Key of keys) {
    const { Body } = await client.getObject({ Bucket, Key });
    assert(data.equals(await Body.transformToByteArray()), Key);
  }
  await client.deleteObjects({ Bucket, Delete: { Objects: keys.map((Key) => ({ Key })) } });
  await client.deleteBucket({ Bucket });
  console.log(`@aws-sdk/client-s3 ${require("@aws-sdk/client-s3/package.json").version}`);
}

main();
