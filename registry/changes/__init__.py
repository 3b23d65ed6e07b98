"""Sans-IO. Plans a change of many config entries, predicts its effect, and judges it afterwards."""
