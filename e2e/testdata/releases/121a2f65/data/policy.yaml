version: 1
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch:
  rules: [{database: fencerider-released, identity: {target_id: "{doc.target}"}}]
rabbit:
  rules: [{exchange: "*", identity: {target_id: "{header.target}"}}]
