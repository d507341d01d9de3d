// The matrix's operations with the AWS SDK for JavaScript v3; driver.py describes the protocol.

const fs = require("node:fs");
const readline = require("node:readline");
const { GetObjectCommand } = require("@aws-sdk/client-s3");
const { Upload } = require("@aws-sdk/lib-storage");
const { getSignedUrl } = require("@aws-sdk/s3-request-presigner");

const [, Bucket, settings] = process.argv.slice(2);
const s3 = new Function("require", `${settings}; return s3;`)(require);

const upload = ({ key, file }) => ({ Bucket, Key: key, Body: fs.createReadStream(file) });

async function get({ key, file }, options) {
  const object = await s3.getObject({ Bucket, Key: key, ...options });
  await fs.promises.writeFile(file, object.Body);
  return object.ChecksumSHA256;
}

const operations = {
  put: (call) => s3.putObject(upload(call)),
  put_multipart: (call) => new Upload({ client: s3, params: upload(call) }).done(),
  put_if_absent: (call) => s3.putObject({ ...upload(call), IfNoneMatch: "*" }),
  put_checksum: (call) => s3.putObject({ ...upload(call), ChecksumAlgorithm: "SHA256" }),
  get,
  get_range: (call) => get(call, { Range: `bytes=${call.start}-${call.end - 1}` }),
  get_checksum: (call) => get(call, { ChecksumMode: "ENABLED" }),
  list: async ({ prefix }) => (await s3.listObjectsV2({ Bucket, Prefix: prefix })).Contents.map(({ Key }) => Key),
  copy: ({ key, to }) => s3.copyObject({ Bucket, Key: to, CopySource: `${Bucket}/${key}` }),
  delete: ({ key }) => s3.deleteObject({ Bucket, Key: key }),
  presign: ({ key }) => getSignedUrl(s3, new GetObjectCommand({ Bucket, Key: key })),
};

(async () => {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const call = JSON.parse(line);
    const reply = await operations[call.operation](call).then(
      (value) => ({ value: value ?? null }),
      (error) => ({ error: String(error) }),
    );
    console.log(JSON.stringify(reply));
  }
})();
