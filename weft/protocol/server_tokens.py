"""How to recognise the tokens and the policy that `weft server` makes by itself. Sans-IO."""

MADE_BY_INIT = "made by weft server --init"
MADE_BY_SHARE_DIR = "made by weft server --share-dir"
ANY_SERVICE = "any-service"  # the policy of `services.token`
